"""Casts of numbers, texts and times that refuse what Arrow takes for safe.

Arrow makes true of 5, a day of its noon, infinity of 1e300 and 1970 of any count of seconds, and
lets a decimal wrap around. `conversion.py` applies these casts at any depth.
"""

from __future__ import annotations

import datetime as dt
import math
import re
from contextlib import suppress
from decimal import Decimal
from importlib import import_module
from typing import Any

pa: Any = import_module("pyarrow")
compute: Any = import_module("pyarrow.compute")
np: Any = import_module("numpy")
types: Any = pa.types

PER_SECOND = {"s": 1, "ms": 10**3, "us": 10**6, "ns": 10**9}
DAY_S = 86_400
YEAR_1_S, YEAR_10000_S = -62_135_596_800, 253_402_300_800
FLOAT_BITS = {16: 11, 32: 24, 64: 53}
"""By its width, the bits of the integers that a float holds without gaps."""
EXPONENT_MAX = 400
"""A text such as `1e999999` is refused before it is written out."""

_INTERVAL = np.dtype([("months", "i4"), ("days", "i4"), ("nanoseconds", "i8")])
_EPOCH = dt.datetime.fromtimestamp(0, dt.UTC)
_NUMBER = re.compile(r"[-+]?(\d+\.?\d*|\.\d+)(e[-+]?\d+)?", re.ASCII | re.IGNORECASE)
_CLOCK = r"(\d+):([0-5]\d)(?::([0-5]\d)(?:\.(\d+))?)?"
_DURATION = re.compile(rf"(?:(-?\d+) days?,? \+?|(-))?{_CLOCK}", re.ASCII)
_FRACTION = re.compile(r"(?<=:\d\d)[.,](\d+)")
_NO_UNIT = "a number does not say what it counts; convert it, as with to_timestamp or to_seconds"


def is_text(kind: Any) -> bool:
    """Whether a type is one of those of texts."""
    return kind in (pa.string(), pa.large_string(), pa.string_view())


def cast(array: Any, kind: Any) -> Any:
    """Give an array that is not nested another such type.

    Raises ValueError, ArithmeticError and the exceptions of Arrow.
    """
    if types.is_interval(array.type):
        array = _durations(array)
    if (own := array.type) == kind:
        return array
    if types.is_decimal(kind):
        return _decimals(array, kind)
    if is_text(own):
        return _parsed(array.cast(pa.string()), kind)
    if types.is_decimal(own) or (types.is_boolean(own) and types.is_floating(kind)):
        return cast(array.cast(pa.string() if types.is_decimal(own) else pa.int8()), kind)
    if types.is_duration(own) and is_text(kind):  # Arrow would write a count without its unit
        return pa.array([one if one is None else str(one) for one in array.to_pylist()], kind)
    if types.is_integer(own) and types.is_floating(kind):
        with suppress(pa.ArrowInvalid):  # Arrow refuses all large ones, even those that fit
            return array.cast(kind)
        return _parsed(array.cast(pa.string()), kind)
    made = array.cast(kind)
    if types.is_floating(own) and types.is_floating(kind):
        _check_range(array, made)
    elif types.is_integer(own) and types.is_temporal(kind):
        _check_counts(array, kind)
    elif types.is_timestamp(kind) and types.is_temporal(own) and not getattr(own, "tz", None):
        _check_zone(kind)
    is_coarse = types.is_boolean(kind) or types.is_date(kind) or types.is_time(kind)
    if is_coarse and _differs(array, made):
        raise ValueError("it would change")
    return made


def _differs(array: Any, made: Any) -> bool:
    is_cut = types.is_timestamp(array.type) and types.is_time(made.type)
    return is_cut or not made.cast(array.type).equals(array)


def _check_range(array: Any, made: Any) -> None:
    """A narrower float is asked for to be rounded, but not to infinity or zero."""
    before, after = (one.cast(pa.float64()).to_numpy(False) for one in (array, made))
    if ((np.isinf(after) | (after == 0)) & (before != after)).any():
        raise ValueError("it is out of range")


def _check_counts(counts: Any, kind: Any) -> None:
    """Take numbers for times only if they can be meant in the unit of the type."""
    values = counts.drop_null().to_numpy().astype("f8")
    if types.is_date32(kind):
        seconds, is_finer = values * DAY_S, False
    elif types.is_timestamp(kind) or types.is_date64(kind):
        unit = getattr(kind, "unit", "ms")
        seconds, is_finer = values / PER_SECOND[unit], unit in ("us", "ns")
    elif kind.unit == "us" and values.any():  # the unit of all types that name none
        raise ValueError(_NO_UNIT)
    else:
        return
    is_1970 = is_finer & (seconds != 0) & (abs(seconds) < 365 * DAY_S)
    if (is_1970 | (seconds < YEAR_1_S) | (seconds >= YEAR_10000_S)).any():
        raise ValueError(_NO_UNIT)


def _check_zone(kind: Any) -> None:
    if kind.tz not in (None, "UTC", "Etc/UTC", "+00:00"):
        raise ValueError("it has no zone, and may be in UTC or in that of the type")


def _durations(intervals: Any) -> Any:
    """Convert the intervals that DuckDB makes of durations, which Parquet could not store."""
    start = intervals.offset * _INTERVAL.itemsize
    parts = np.frombuffer(intervals.buffers()[1], _INTERVAL, len(intervals), start)
    missing = intervals.is_null().to_numpy(zero_copy_only=False)
    if parts["months"][~missing].any():
        raise ValueError("months have no fixed length; count them with date_diff")
    days, rest = (pa.array(parts[name], mask=missing) for name in ("days", "nanoseconds"))
    whole = compute.multiply_checked(days.cast(pa.int64()), DAY_S * PER_SECOND["us"])
    rest = rest.cast(pa.duration("ns")).cast(pa.duration("us"))
    return compute.add_checked(whole.cast(rest.type), rest)


def _decimals(array: Any, kind: Any) -> Any:
    own, whole = array.type, kind.precision - kind.scale
    if types.is_decimal(own) and own.precision - own.scale <= whole:
        return array.cast(kind)
    # As a text, a float has the fewest digits that mean it: 0.1 and not 0.1000000000000000055.
    if types.is_temporal(own):
        raise ValueError("it is no number")
    texts = (array.cast(pa.int8()) if types.is_boolean(own) else array).cast(pa.string())
    if min(whole, kind.scale) > 0 and _all_match(
        texts, rf"-?\d{{1,{whole}}}(\.\d{{1,{kind.scale}}})?"
    ):
        return texts.cast(kind)
    return pa.array(
        [one if one is None else _decimal(one, kind) for one in texts.to_pylist()], kind
    )


def _decimal(text: str, kind: Any) -> Decimal:
    numerator, denominator = _number(text).as_integer_ratio()
    digits, rest = divmod(
        numerator * 10 ** max(0, kind.scale), denominator * 10 ** max(0, -kind.scale)
    )
    if rest or abs(digits) >= 10**kind.precision:
        raise ValueError("it has too many digits")
    return Decimal(f"{digits}e{-kind.scale}")


def _number(text: str) -> Decimal:
    if not _NUMBER.fullmatch(text := text.strip()):
        raise ValueError("it is no number")
    if abs((number := Decimal(text)).adjusted()) > EXPONENT_MAX:
        raise ValueError("it is out of range")
    return number


def _all_match(texts: Any, pattern: str) -> bool:
    return compute.all(compute.match_substring_regex(texts, f"^({pattern})$")).as_py() is not False


def _parsed(texts: Any, kind: Any) -> Any:
    """Read texts as Arrow does; what it cannot read, one by one."""
    if types.is_floating(kind):
        return _floats(texts, kind)
    if not (types.is_integer(kind) or types.is_boolean(kind) or types.is_temporal(kind)):
        return texts.cast(kind)
    if types.is_temporal(kind) and (is_count := compute.utf8_is_decimal(texts)).true_count:
        counts, others = (
            compute.if_else(m, texts, None) for m in (is_count, compute.invert(is_count))
        )
        made = cast(counts.cast(f"int{kind.bit_width}"), kind)
        return compute.coalesce(made, _parsed(others, kind))
    if not (types.is_duration(kind) or types.is_time(kind)):
        with suppress(pa.ArrowInvalid):
            return texts.cast(kind)
    counts = [one if one is None else _count(one.strip(), kind) for one in texts.to_pylist()]
    if types.is_temporal(kind):
        return pa.array(counts, f"int{kind.bit_width}").view(kind)
    return cast(pa.array(counts, pa.int64() if types.is_boolean(kind) else kind), kind)


def _floats(texts: Any, kind: Any) -> Any:
    made = cast(compute.utf8_trim_whitespace(texts).cast(pa.float64()), kind)
    near = made.cast(pa.float64())
    sizes = abs(near.to_numpy(zero_copy_only=False))
    is_doubtful = pa.array((sizes == 0) | (sizes >= 2.0 ** FLOAT_BITS[kind.bit_width]))
    pairs = zip(*(one.filter(is_doubtful).to_pylist() for one in (texts, near)), strict=True)
    for text, value in dict.fromkeys(pairs):
        is_whole = text.strip().lstrip("+-").isdigit()
        is_watched = is_whole or value == 0 or math.isinf(value)
        number = Decimal(text) if is_watched and _NUMBER.fullmatch(text.strip()) else None
        if number not in (None, Decimal(value), Decimal(repr(value))):
            raise ValueError("a float would not keep it")
    return made


def _count(text: str, kind: Any) -> int:
    """The integer that stores what a text says."""
    if types.is_boolean(kind) and text.lower() in ("false", "true"):
        return int(text.lower() == "true")
    if not types.is_temporal(kind):
        count, unit = _number(text).as_integer_ratio()
    elif types.is_date(kind):
        count, rest = divmod(_since_1970(text, kind), DAY_S * 10**9)
        if rest:
            raise ValueError("it has a time of day")
        return count * (1 if types.is_date32(kind) else DAY_S * 1000)
    else:
        count = _since_1970(text, kind) if types.is_timestamp(kind) else _length(text, kind)
        unit = 10**9 // PER_SECOND[kind.unit]
    if count % unit:
        raise ValueError("it would be rounded")
    return count // unit


def _since_1970(text: str, kind: Any) -> int:
    """The nanoseconds of a time in the spelling of ISO 8601."""
    if not re.match(r"\d{4}-\d\d-\d\d", text):
        raise ValueError(_NO_UNIT if _NUMBER.fullmatch(text) else "it is not like 2026-12-31 23:59")
    fraction = _FRACTION.search(text)
    moment = dt.datetime.fromisoformat(_FRACTION.sub("", text, 1))
    if moment.tzinfo is None:
        if types.is_timestamp(kind):
            _check_zone(kind)
        moment = moment.replace(tzinfo=dt.UTC)
    seconds = (moment - _EPOCH) // dt.timedelta(seconds=1)
    return seconds * 10**9 + _nanoseconds(fraction[1] if fraction else "")


def _length(text: str, kind: Any) -> int:
    """The nanoseconds of a time of day, or of a duration as Python or pandas write it."""
    if not (found := _DURATION.fullmatch(text)):
        raise ValueError("it is not like 23:59:59")
    days, sign, hours, minutes, seconds, fraction = found.groups("")
    whole = ((int(days or 0) * 24 + int(hours)) * 60 + int(minutes)) * 60 + int(seconds or 0)
    if types.is_time(kind) and (days or sign or whole >= DAY_S):
        raise ValueError("it is no time of day")
    return (-1 if sign else 1) * (whole * 10**9 + _nanoseconds(fraction))


def _nanoseconds(fraction: str) -> int:
    if fraction[9:].strip("0"):
        raise ValueError("it would be rounded")
    return int(fraction[:9].ljust(9, "0"))
