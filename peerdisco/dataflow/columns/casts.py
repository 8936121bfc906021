"""Checked casts between numbers, strings and times, stricter than Arrow's own safe casts.

Arrow would convert 5 to True, truncate a timestamp to a date, overflow 1e300 to infinity, misread
the unit of an epoch time, and let a decimal wrap around. These casts raise an error instead.
`conversion.py` applies them inside nested types.
"""

import datetime as dt
import math
import re
from collections.abc import Iterable
from contextlib import suppress
from decimal import Decimal
from typing import Any

import numpy as np
import pyarrow as pa
from pyarrow import compute, types

PER_SECOND = {"s": 1, "ms": 10**3, "us": 10**6, "ns": 10**9}
DAY_S = 86_400
YEAR_1_S, YEAR_10000_S = -62_135_596_800, 253_402_300_800
FLOAT_BITS = {16: 11, 32: 24, 64: 53}
"""For each float width, the number of bits of the integers that it can represent exactly."""
EXPONENT_MAX = 400
"""A string such as `1e999999` is rejected before its digits are expanded."""

_INTERVAL = np.dtype([("months", "i4"), ("days", "i4"), ("nanoseconds", "i8")])
_EPOCH = dt.datetime.fromtimestamp(0, dt.UTC)
_UTC = (None, "UTC", "Etc/UTC", "+00:00")
"""The zones of times that count as UTC."""
_NUMBER = re.compile(r"[-+]?(\d+\.?\d*|\.\d+)(e[-+]?\d+)?", re.ASCII | re.IGNORECASE)
_CLOCK = r"(\d+):([0-5]\d)(?::([0-5]\d)(?:\.(\d+))?)?"
_DURATION = re.compile(rf"(?:(-?\d+) days?,? \+?|(-))?{_CLOCK}", re.ASCII)
_FRACTION = re.compile(r"(?<=:\d\d)[.,](\d+)")
_NO_UNIT = "the number's time unit is unknown; convert it, as with to_timestamp or to_seconds"


def is_text(kind: pa.DataType) -> bool:
    """Return True if an Arrow type is one of the string types."""
    return kind in (pa.string(), pa.large_string(), pa.string_view())


def cast(array: pa.Array, kind: pa.DataType) -> pa.Array:
    """Cast a non-nested Arrow array to another non-nested type, rejecting lossy conversions.

    Raises ValueError, ArithmeticError and the exceptions of Arrow.
    """
    if types.is_interval(array.type):
        array = _intervals_to_durations(array)
    if (source := array.type) == kind:
        return array
    if types.is_decimal(kind):
        return _to_decimals(array, kind)
    if is_text(source):
        return _parse_strings(array.cast(pa.string()), kind)
    if types.is_decimal(source) or (types.is_boolean(source) and types.is_floating(kind)):
        return cast(array.cast(pa.string() if types.is_decimal(source) else pa.int8()), kind)
    if types.is_duration(source) and is_text(kind):  # Arrow would write a count without its unit
        return pa.array(
            [value if value is None else str(value) for value in array.to_pylist()], kind
        )
    if types.is_integer(source) and types.is_floating(kind):
        with suppress(pa.ArrowInvalid):  # Arrow refuses all large ones, even those that fit
            return array.cast(kind)
        return _parse_strings(array.cast(pa.string()), kind)
    if getattr(source, "tz", None) not in _UTC and types.is_temporal(kind):
        _check_zone_is_kept(kind)
    result = array.cast(kind)
    if types.is_floating(source) and types.is_floating(kind):
        _check_range(array, result)
    elif types.is_integer(source) and types.is_temporal(kind):
        _check_counts(array, kind)
    elif types.is_timestamp(kind) and types.is_temporal(source) and not getattr(source, "tz", None):
        _check_zone(kind)
    elif types.is_temporal(source) and is_text(kind):
        _check_printed(result)
    is_coarse = types.is_boolean(kind) or types.is_date(kind) or types.is_time(kind)
    if is_coarse and _differs(array, result):
        raise ValueError("the conversion would change the value")
    return result


def _differs(array: pa.Array, result: Any) -> bool:
    is_cut = types.is_timestamp(array.type) and types.is_time(result.type)
    return is_cut or not result.cast(array.type).equals(array)


def _check_printed(times: Any) -> None:
    """Raise ValueError if Arrow has printed `<value out of range>` in place of a distant time."""
    if compute.any(compute.starts_with(times.cast(pa.large_string()), "<")).as_py():
        raise ValueError("the value is too far in the past or the future to be printed")


def _check_range(array: pa.Array, result: Any) -> None:
    """Raise ValueError if a cast to a narrower float has turned a value into infinity or zero."""
    before, after = (floats.cast(pa.float64()).to_numpy(False) for floats in (array, result))
    if ((np.isinf(after) | (after == 0)) & (before != after)).any():
        raise ValueError("the value is out of range")


def _check_counts(counts: Any, kind: pa.DataType) -> None:
    """Raise ValueError if casting these numbers to the time type would give implausible times.

    Each number is interpreted in the unit of the target type.
    """
    values = counts.drop_null().to_numpy().astype("f8")
    if types.is_date32(kind):
        seconds = values * DAY_S
        is_finer = False
    elif types.is_timestamp(kind) or types.is_date64(kind):
        unit = getattr(kind, "unit", "ms")
        seconds = values / PER_SECOND[unit]
        is_finer = unit in ("us", "ns")
    elif kind.unit == "us" and values.any():  # the unit of all types that name none
        raise ValueError(_NO_UNIT)
    else:
        return
    is_1970 = is_finer & (seconds != 0) & (abs(seconds) < 365 * DAY_S)
    if (is_1970 | (seconds < YEAR_1_S) | (seconds >= YEAR_10000_S)).any():
        raise ValueError(_NO_UNIT)


def _check_zone(kind: pa.DataType) -> None:
    if kind.tz not in _UTC:
        raise ValueError(
            "the value has no time zone, so it could be in UTC or in the column's zone"
        )


def check_zones_are_kept(times: Iterable[dt.datetime | None], kind: pa.DataType) -> None:
    """Raise ValueError if a type would lose the zone of a time. Arrow sees only the first zone."""
    if any(time and time.utcoffset() for time in times):
        _check_zone_is_kept(kind)


def _check_zone_is_kept(kind: pa.DataType) -> None:
    if not getattr(kind, "tz", None):
        raise ValueError(
            "the value would lose its time zone. Use the type 'timestamptz', or remove the zone "
            "first"
        )


def _intervals_to_durations(intervals: Any) -> pa.Array:
    """Convert DuckDB's intervals to durations, which Parquet can store. Months are rejected."""
    start = intervals.offset * _INTERVAL.itemsize
    parts = np.frombuffer(intervals.buffers()[1], _INTERVAL, len(intervals), start)
    missing = intervals.is_null().to_numpy(zero_copy_only=False)
    if parts["months"][~missing].any():
        raise ValueError(
            "months have no fixed length, so they cannot become a duration; count them with "
            "date_diff"
        )
    days, rest = (pa.array(parts[name], mask=missing) for name in ("days", "nanoseconds"))
    whole = compute.multiply_checked(days.cast(pa.int64()), DAY_S * PER_SECOND["us"])
    rest = rest.cast(pa.duration("ns")).cast(pa.duration("us"))
    return compute.add_checked(whole.cast(rest.type), rest)


def _to_decimals(array: pa.Array, kind: pa.DataType) -> pa.Array:
    source = array.type
    integer_digits = kind.precision - kind.scale
    if types.is_decimal(source) and source.precision - source.scale <= integer_digits:
        return array.cast(kind)
    # As a text, a float has the fewest digits that mean it: 0.1 and not 0.1000000000000000055.
    if types.is_temporal(source):
        raise ValueError("the value is not a number")
    texts = (array.cast(pa.int8()) if types.is_boolean(source) else array).cast(pa.string())
    if min(integer_digits, kind.scale) > 0 and _all_match(
        texts, rf"-?\d{{1,{integer_digits}}}(\.\d{{1,{kind.scale}}})?"
    ):
        return texts.cast(kind)
    return pa.array(
        [text if text is None else _parse_decimal(text, kind) for text in texts.to_pylist()], kind
    )


def _parse_decimal(text: str, kind: pa.DataType) -> Decimal:
    numerator, denominator = _parse_number(text).as_integer_ratio()
    digits, rest = divmod(
        numerator * 10 ** max(0, kind.scale), denominator * 10 ** max(0, -kind.scale)
    )
    if rest or abs(digits) >= 10**kind.precision:
        raise ValueError("the value has too many digits")
    return Decimal(f"{digits}e{-kind.scale}")


def _parse_number(text: str) -> Decimal:
    if not _NUMBER.fullmatch(text := text.strip()):
        raise ValueError("the value is not a number")
    if abs((number := Decimal(text)).adjusted()) > EXPONENT_MAX:
        raise ValueError("the value is out of range")
    return number


def _all_match(texts: pa.Array, pattern: str) -> bool:
    return compute.all(compute.match_substring_regex(texts, f"^({pattern})$")).as_py() is not False


def _parse_strings(texts: pa.Array, kind: pa.DataType) -> pa.Array:
    """Parse an array of strings with Arrow's cast, or value by value in Python if that fails."""
    if types.is_floating(kind):
        return _parse_floats(texts, kind)
    if not (types.is_integer(kind) or types.is_boolean(kind) or types.is_temporal(kind)):
        return texts.cast(kind)
    if types.is_temporal(kind) and (is_count := compute.utf8_is_decimal(texts)).true_count:
        counts, others = (
            compute.if_else(mask, texts, None) for mask in (is_count, compute.invert(is_count))
        )
        from_counts = cast(counts.cast(f"int{kind.bit_width}"), kind)
        return compute.coalesce(from_counts, _parse_strings(others, kind))
    if not (types.is_duration(kind) or types.is_time(kind)):
        with suppress(pa.ArrowInvalid):
            return texts.cast(kind)
    counts = [
        text if text is None else _parse_stored_integer(text.strip(), kind)
        for text in texts.to_pylist()
    ]
    if types.is_temporal(kind):
        return pa.array(counts, f"int{kind.bit_width}").view(kind)
    return cast(pa.array(counts, pa.int64() if types.is_boolean(kind) else kind), kind)


def _parse_floats(texts: pa.Array, kind: pa.DataType) -> pa.Array:
    result = cast(compute.utf8_trim_whitespace(texts).cast(pa.float64()), kind)
    doubles = result.cast(pa.float64())
    magnitudes = abs(doubles.to_numpy(zero_copy_only=False))
    is_doubtful = pa.array((magnitudes == 0) | (magnitudes >= 2.0 ** FLOAT_BITS[kind.bit_width]))
    pairs = zip(
        *(column.filter(is_doubtful).to_pylist() for column in (texts, doubles)), strict=True
    )
    for text, value in dict.fromkeys(pairs):
        is_whole = text.strip().lstrip("+-").isdigit()
        is_watched = is_whole or value == 0 or math.isinf(value)
        number = Decimal(text) if is_watched and _NUMBER.fullmatch(text.strip()) else None
        if number not in (None, Decimal(value), Decimal(repr(value))):
            raise ValueError("a float cannot represent the value exactly")
    return result


def _parse_stored_integer(text: str, kind: pa.DataType) -> int:
    """Parse a string into the integer that Arrow stores for that value in the given type."""
    if types.is_boolean(kind) and text.lower() in ("false", "true"):
        return int(text.lower() == "true")
    if not types.is_temporal(kind):
        count, unit = _parse_number(text).as_integer_ratio()
    elif types.is_date(kind):
        count, rest = divmod(_parse_timestamp(text, kind), DAY_S * 10**9)
        if rest:
            raise ValueError("the value has a time of day, which a date cannot hold")
        return count * (1 if types.is_date32(kind) else DAY_S * 1000)
    else:
        count = (
            _parse_timestamp(text, kind)
            if types.is_timestamp(kind)
            else _parse_duration(text, kind)
        )
        unit = 10**9 // PER_SECOND[kind.unit]
    if count % unit:
        raise ValueError("the value would be rounded")
    return count // unit


def _parse_timestamp(text: str, kind: pa.DataType) -> int:
    """Parse an ISO 8601 date or timestamp into nanoseconds since 1970."""
    if not re.match(r"\d{4}-\d\d-\d\d", text):
        raise ValueError(
            _NO_UNIT if _NUMBER.fullmatch(text) else "expected a format like 2026-12-31 23:59"
        )
    fraction = _FRACTION.search(text)
    moment = dt.datetime.fromisoformat(_FRACTION.sub("", text, 1))
    check_zones_are_kept([moment], kind)
    if moment.tzinfo is None:
        if types.is_timestamp(kind):
            _check_zone(kind)
        moment = moment.replace(tzinfo=dt.UTC)
    seconds = (moment - _EPOCH) // dt.timedelta(seconds=1)
    return seconds * 10**9 + _parse_fraction(fraction[1] if fraction else "")


def _parse_duration(text: str, kind: pa.DataType) -> int:
    """Parse a time of day, or a duration in Python's or pandas's format, into nanoseconds."""
    if not (match := _DURATION.fullmatch(text)):
        raise ValueError("expected a format like 23:59:59")
    days, sign, hours, minutes, seconds, fraction = match.groups("")
    total_minutes = (int(days or 0) * 24 + int(hours)) * 60 + int(minutes)
    total_seconds = total_minutes * 60 + int(seconds or 0)
    if types.is_time(kind) and (days or sign or total_seconds >= DAY_S):
        raise ValueError("the value is not a time of day")
    return (-1 if sign else 1) * (total_seconds * 10**9 + _parse_fraction(fraction))


def _parse_fraction(fraction: str) -> int:
    if fraction[9:].strip("0"):
        raise ValueError("the value would be rounded")
    return int(fraction[:9].ljust(9, "0"))
