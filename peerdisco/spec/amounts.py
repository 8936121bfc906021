"""Validation of the job options that are numbers or resources.

See `Check` in `option_checks.py` for the signature of these functions.
"""

import math
from collections.abc import Mapping
from typing import Any

from peerdisco.messages import GPU
from peerdisco.spec.resources import CPUS_MAX, GPUS_MAX, checked_labels
from peerdisco_common.units import parse_size

PRIORITY_MAX = 1000
MEMORY_BYTES_MIN = 64 << 20
"""The smallest memory limit. Python and its libraries alone need about this much."""
SPLIT_BYTES_MIN = 1 << 10
COUNT_MAX = 1 << 64
DAY_S = 86_400
RETENTION_DAYS_MAX = 365


class BadOption(ValueError):
    """An option has an invalid value. The message names the option."""


def integer(name: str, value: Any, minimum: int, maximum: float = math.inf) -> Any:
    """Check that a value is an integer within limits, and return it."""
    if not is_integer(value) or not minimum <= value <= maximum:
        limits = f"from {minimum} to {maximum}" if maximum < math.inf else f"of {minimum} or more"
        raise BadOption(f"{name} must be an integer {limits}; got {value!r:.100}")
    return value


def priority(name: str, value: Any) -> Any:
    """Validate a job's priority.

    The default priority, 0, is converted to None.
    """
    return integer(name, value, -PRIORITY_MAX, PRIORITY_MAX) or None


def seconds(name: str, value: Any) -> float:
    """Validate a time limit in seconds.

    Infinity is converted to 0, which means no limit.
    """
    if not _is_number(value) or not value > 0:
        raise BadOption(
            f"{name} must be a number of seconds above 0, or math.inf for no limit; "
            f"got {value!r:.100}"
        )
    return 0.0 if value == math.inf else float(value)


def retention(name: str, value: Any) -> float:
    """Validate a retention time in seconds.

    A time of 0 means that nothing is kept.
    """
    if not _is_number(value) or not 0 <= value <= RETENTION_DAYS_MAX * DAY_S:
        raise BadOption(
            f"{name} must be a number of seconds from 0 to {RETENTION_DAYS_MAX * DAY_S} "
            f"({RETENTION_DAYS_MAX} days); got {value!r:.100}"
        )
    return float(value)


def share(name: str, value: Any) -> float:
    """Check that a value is a fraction that is at least 0 and less than 1, and return it."""
    if not _is_number(value) or not 0 <= value < 1:
        raise BadOption(
            f"{name} must be a fraction from 0 to below 1, such as 0.01; got {value!r:.100}"
        )
    return float(value)


def count_or_share(name: str, value: Any) -> float:
    """Check that a value is an integer count or a fraction less than 1, and return it.

    The float 1.0 is rejected, because it could mean either one record or all records.
    """
    if not _is_number(value) or not 0 <= value < (COUNT_MAX if is_integer(value) else 1):
        raise BadOption(
            f"{name} must be an integer such as 100, or a fraction below 1 such as 0.01; got "
            f"{value!r:.100}"
        )
    return float(value)


def number(text: str) -> float:
    """Parse a command-line value as an int if it has only digits, and otherwise as a float.

    Raises ValueError if the string is not a number.
    """
    return int(text) if text.isdecimal() else float(text)


def memory(name: str, value: Any) -> Any:
    """Convert a number or a string such as `512M` to bytes. Infinity becomes 0 (no limit)."""
    size: Any = parse_size(value) if isinstance(value, str) else value
    if size == math.inf:
        return 0
    if not is_integer(size) or size < MEMORY_BYTES_MIN:
        raise BadOption(
            f"{name} must be a number of bytes or a size such as '2G', at least "
            f"{MEMORY_BYTES_MIN >> 20}M; got {value!r:.100}"
        )
    return size


def split_size(name: str, value: Any) -> Any:
    """Convert a number or a string such as `64M` to bytes. 0 means that files are not split."""
    size: Any = parse_size(value) if isinstance(value, str) else value
    if not is_integer(size) or size < 0 or 0 < size < SPLIT_BYTES_MIN:
        raise BadOption(
            f"{name} must be 0, a number of bytes or a size such as '64M', at least "
            f"{SPLIT_BYTES_MIN >> 10}K; got {value!r:.100}"
        )
    return size


def cpus(name: str, value: Any) -> Any:
    """Check the number of slots that a task takes."""
    return integer(name, value, 1, CPUS_MAX)


def gpus(name: str, value: Any) -> int:
    """Convert a number of GPUs to thousandths of a device.

    Fractions are rounded down, so that three tasks that each request a third fit on one device.
    """
    if _is_number(value) and 0 <= value <= GPUS_MAX:
        if value == int(value):
            return int(value) * GPU
        if 1 / GPU <= value < 1:
            return min(GPU - 1, int(round(value * GPU, 6)))
    raise BadOption(
        f"{name} must be a whole number of devices up to {GPUS_MAX}, or a fraction of one that "
        f"is at least {1 / GPU}, such as 0.25; got {value!r:.100}"
    )


def labels(name: str, value: Any) -> tuple[str, ...]:
    """Convert a list, a mapping or a comma-separated string to a sorted tuple of node labels."""
    if isinstance(value, Mapping) and all(isinstance(item, str) for item in value.values()):
        value = [f"{key}={item}" for key, item in value.items()]
    is_list = isinstance(value, list | tuple | set | frozenset) and all(
        isinstance(item, str) for item in value
    )
    if not is_list and not isinstance(value, str):
        raise BadOption(
            f"{name} must be a list of strings, such as ['ssd', 'gpu=a100']; got {value!r:.100}"
        )
    try:
        return tuple(sorted(checked_labels(value)))
    except ValueError as error:
        raise BadOption(f"invalid {name}: {error}") from None


def is_integer(value: object) -> bool:
    """Return True if a value is an int and not a bool."""
    return isinstance(value, int) and not isinstance(value, bool)


def _is_number(value: object) -> bool:
    return is_integer(value) or isinstance(value, float)
