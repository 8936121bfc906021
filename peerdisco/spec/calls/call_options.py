"""The options that put limits on the calls of one function, and their checks."""

import math
import re
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from peerdisco.spec import amounts
from peerdisco.spec.amounts import BadOption
from peerdisco.spec.option_checks import boolean
from peerdisco_common.urls import TAG

CALL_OPTIONS = (
    "concurrency",
    "rate",
    "remember",
    "max_calls",
    "accept_remembered",
    "wait_for_remembered",
)
MAP_OPTIONS = ("batch_size", "max_failures")
"""Further options of `peerdisco.map`, which not every kind of function takes."""
PAY_AGAIN = "pay_again"
"""The value of `accept_remembered` that also allows calls whose old results cannot be found."""
BATCH_SIZE_MAX = 100_000
CONCURRENCY = 100
"""The default concurrency of an `async def` function."""
CONCURRENCY_MAX = 100_000

_UNITS_S = {
    **dict.fromkeys(("s", "sec", "second"), 1),
    **dict.fromkeys(("m", "min", "minute"), 60),
    **dict.fromkeys(("h", "hr", "hour"), 3600),
    **dict.fromkeys(("d", "day"), 86_400),
}
_RATE = re.compile(r"([0-9_.]+)\s*(?:/|\sper\s)\s*([0-9.]*)\s*([a-z]+)")
_NAME = re.compile(r"[A-Za-z0-9_\-@:]{1,255}")


def checked_limits(given: Mapping[str, Any]) -> dict[str, Any]:
    """Validate the call options that are set, and return them as fields of `CallLimits`.

    Raises BadOption if a value is invalid.
    """
    fields: dict[str, Any] = {}
    for name, maximum in (
        ("concurrency", CONCURRENCY_MAX),
        ("max_calls", amounts.COUNT_MAX >> 1),
        ("batch_size", BATCH_SIZE_MAX),
        ("max_failures", amounts.COUNT_MAX >> 1),
    ):
        if (value := given.get(name)) is not None:
            fields[name] = int(amounts.integer(name, value, 1, maximum))
    if (rate := given.get("rate")) is not None:
        fields["rate"] = _parse_rate(rate)
    if (tag := given.get("remember")) is not None:
        fields["remember"] = _parse_tag_name(tag)
    accepts = given.get("accept_remembered")
    pays_again = isinstance(accepts, str) and accepts == PAY_AGAIN
    if pays_again or (accepts is not None and boolean("accept_remembered", accepts)):
        if tag is None:
            raise BadOption("accept_remembered has no effect without remember=NAME: pass that too")
        fields |= {"accepts_old": True, "pays_again": pays_again}
    waits = given.get("wait_for_remembered")
    if waits is not None and not boolean("wait_for_remembered", waits):
        if tag is None:
            raise BadOption(
                "wait_for_remembered has no effect without remember=NAME: pass that too"
            )
        fields["waits"] = False
    return fields


def _parse_rate(rate: Any) -> float:
    if isinstance(rate, str) and (match := _RATE.fullmatch(rate.strip().lower())):
        calls, count, unit = match.groups()
        unit = unit.removesuffix("s") if len(unit) > len("ms") else unit
        with suppress(KeyError, ValueError, ZeroDivisionError):
            if 0 < (per_second := float(calls) / (float(count or 1) * _UNITS_S[unit])) < math.inf:
                return per_second
    raise BadOption(
        "rate must be a number of calls and a time, such as '20/s', '500/min', '100/15min', "
        f"'1000/h' or '5000/day'; got {rate!r:.100}"
    )


def _parse_tag_name(name: Any) -> str:
    if not (isinstance(name, str) and _NAME.fullmatch(name.removeprefix(TAG))):
        raise BadOption(
            "remember must be the name of a tag, of 1-255 characters from A-Z a-z 0-9 _ - @ : "
            f"such as 'labels'; got {name!r:.100}"
        )
    return name.removeprefix(TAG)
