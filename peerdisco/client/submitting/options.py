"""What `Job.run` takes about failures and resources, checked.

Every function raises BadJob for a bad value, and names the parameter.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping
from typing import Any

from peerdisco.client.errors import BadJob
from peerdisco.messages import RunOptions
from peerdisco.sizes import parse_size

PARAMETERS = (
    "retries",
    "timeout",
    "memory",
    "max_failed_inputs",
    "max_cores",
    "priority",
    "retry_on",
)
RETRIES_MAX = 100
PRIORITY_MAX = 1000
MEMORY_BYTES_MIN = 64 << 20
"""Python and its libraries alone take about as much."""


def run_options(arguments: Mapping[str, Any]) -> RunOptions:
    """The options among the arguments of `run`."""
    get = arguments.get
    return RunOptions(
        retries=_whole("retries", get("retries"), 0, RETRIES_MAX),
        timeout_s=_seconds("timeout", get("timeout")),
        memory_bytes=_bytes("memory", get("memory")),
        max_failed_inputs=_share("max_failed_inputs", get("max_failed_inputs")),
        max_cores=_whole("max_cores", get("max_cores"), 1, math.inf) or 0,
        priority=_whole("priority", get("priority"), -PRIORITY_MAX, PRIORITY_MAX) or 0,
    )


def retried(exceptions: Any) -> tuple[type[BaseException], ...]:
    """The classes of exceptions that `retry_on` names; it may be one class."""
    classes = exceptions if isinstance(exceptions, Iterable) else (exceptions,)
    found = tuple(classes)
    if not all(isinstance(one, type) and issubclass(one, Exception) for one in found):
        raise BadJob(f"retry_on must be a list of exception classes; got {exceptions!r:.100}")
    return found


def _whole(name: str, value: Any, least: int, most: float) -> int | None:
    if value is None:
        return None
    if not isinstance(value, int) or isinstance(value, bool) or not least <= value <= most:
        limits = f"from {least} to {most}" if most < math.inf else f"of {least} or more"
        raise BadJob(f"{name} must be an integer {limits}; got {value!r:.100}")
    return value


def _seconds(name: str, value: Any) -> float | None:
    if value is None:
        return None
    if not _is_number(value) or not value > 0:
        raise BadJob(
            f"{name} must be a number of seconds above 0, or math.inf for no limit; "
            f"got {value!r:.100}"
        )
    return 0.0 if value == math.inf else float(value)


def _share(name: str, value: Any) -> float | None:
    if value is None:
        return None
    if not _is_number(value) or not 0 <= value < 1:
        raise BadJob(f"{name} must be a share from 0 to below 1, such as 0.01; got {value!r:.100}")
    return float(value)


def _bytes(name: str, value: Any) -> int | None:
    """Bytes, or a text such as `512M` or `1.5 GB`."""
    if value is None:
        return None
    found = parse_size(value) if isinstance(value, str) else value
    if found == math.inf:
        return 0
    if not isinstance(found, int) or isinstance(found, bool) or found < MEMORY_BYTES_MIN:
        raise BadJob(
            f"{name} must be a number of bytes or a size such as '2G', at least "
            f"{MEMORY_BYTES_MIN >> 20}M; got {value!r:.100}"
        )
    return found


def _is_number(value: Any) -> bool:
    return isinstance(value, int | float) and not isinstance(value, bool)
