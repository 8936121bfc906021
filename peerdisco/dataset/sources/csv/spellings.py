"""How values are spelled in CSV: each `Spelling` reads texts as one type, or refuses them.

Which of them a column has is decided in `types.py`.
"""

from __future__ import annotations

import math
import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from functools import lru_cache, partial
from typing import Any

import pyarrow as pa
from pyarrow import compute

MISSING = ("", "NA", "N/A", "n/a", "#N/A", "null", "NULL", "None", "\\N")
"""What stands for null in a column that is not text."""
POINT, COMMA = "1,234.5", "1.234,5"
"""The spellings of numbers, as `schema=` names them."""
DATES_MAX = 1 << 14
"""How many parsed dates a process remembers."""
FLOAT_DIGITS = 15
"""A float keeps at least so many."""
PROBES = 20
"""How many values show which spellings are worth trying on all."""

Misfits = Sequence[int]
"""The places of the values that could not be read."""


@dataclass(frozen=True)
class Spelling:
    """A type, and the function that reads its texts or raises ValueError.

    Attributes:
        plain: Matches texts of which a cast of Arrow, with a point for a comma, makes the same.
        mark: For numbers with marks, POINT or COMMA.
    """

    name: str
    kind: pa.DataType
    parse: Callable[[str], Any] = field(compare=False, repr=False)
    plain: str = field(default="", repr=False)
    mark: str = ""

    def fits(self, text: str) -> bool:
        try:
            self.parse(text)
        except ValueError:
            return False
        return True

    def fits_all(self, values: pa.Array) -> bool:
        return all(map(self.fits, probes(values))) and not self.read(values)[1]

    def read(self, texts: pa.Array) -> tuple[pa.Array, Misfits]:
        """The values of some texts, with nulls for those that are missing or do not fit."""
        values = self._cast(texts)
        if values is None:
            values = self._cast(texts := trimmed(texts))
        if values is not None:
            return values, ()
        encoded, parsed = texts.dictionary_encode(), []
        for text in encoded.dictionary.to_pylist():
            try:
                parsed.append(self.parse(text))
            except ValueError:
                parsed.append(None)
        values = pa.array(parsed, self.kind).take(encoded.indices)
        return values, lost(texts, values)

    def _cast(self, texts: pa.Array) -> pa.Array | None:
        if self.plain and _all_match(texts, self.plain):
            if self.mark == COMMA:
                texts = compute.replace_substring(texts, ",", ".")
            with suppress(pa.ArrowInvalid):
                return texts.cast(self.kind)
        return None


def trimmed(texts: pa.Array) -> pa.Array:
    """Texts without the blanks around them, and with nulls for those that are MISSING."""
    texts = compute.utf8_trim_whitespace(texts)
    return compute.if_else(compute.is_in(texts, pa.array(MISSING)), None, texts)


def distinct(texts: pa.Array) -> pa.Array:
    """The values among some texts, each once."""
    return trimmed(texts).drop_null().unique()


def probes(values: pa.Array) -> Iterator[str]:
    """A few values, from all over."""
    return (values[place].as_py() for place in range(0, len(values), len(values) // PROBES + 1))


def commonest(spellings: Iterable[Spelling], values: pa.Array) -> list[Spelling]:
    """The spellings that read the most of some values, if any of them reads a good share."""
    some = Counter(probes(values))
    likely = [
        one
        for one in spellings
        if 4 * sum(count for text, count in some.items() if one.fits(text)) >= max(1, some.total())
    ]
    misfits = [len(one.read(values)[1]) for one in likely]
    return [one for one, count in zip(likely, misfits, strict=True) if count == min(misfits)]


def lost(texts: pa.Array, values: pa.Array) -> Misfits:
    """The places that have a text, but no value."""
    if texts.null_count == values.null_count:
        return ()
    places: Misfits = compute.indices_nonzero(
        compute.and_(texts.is_valid(), values.is_null())
    ).to_pylist()
    return places


def _all_match(texts: pa.Array, pattern: str) -> bool:
    """One search through all texts is several times as fast as one for each."""
    texts = texts.drop_null()
    if not len(texts):
        return True
    joined = compute.binary_join(pa.ListArray.from_arrays([0, len(texts)], texts), "\n")
    is_match = compute.match_substring_regex(joined, f"^(?:{pattern})(?:\n(?:{pattern}))*$")
    return bool(is_match[0].as_py())


# Numbers

_NUMBER = (
    r"[-+]?((\d+|[1-9]\d{{0,2}}(?P<gap>[{gap}' \xa0\u202f\u2019])\d{{3}}((?P=gap)\d{{3}})*)"
    r"({fraction}\d*)?|{fraction}\d+)(e[-+]?\d+)?|[-+]?(nan|inf(inity)?)"
)
_GAPS = "' \xa0\u202f\u2019"
_NUMBERS = {
    mark: re.compile(_NUMBER.format(fraction=fraction, gap=gap), re.ASCII | re.IGNORECASE)
    for mark, fraction, gap in (("", "(?!)", ""), (POINT, r"\.", ","), (COMMA, ",", "."))
}
"""By their mark. Without one, a number has only one reading."""
_DIGITS = {
    POINT: str.maketrans("", "", "," + _GAPS),
    COMMA: str.maketrans(",", ".", "." + _GAPS),
    "": str.maketrans("", "", _GAPS),
}
_WHOLE = r"0|-?[1-9]\d{0,14}"
_FRACTION = r"-?(?:0|[1-9]\d{{0,14}})(?:{}\d{{1,99}}(?:[eE][-+]?\d\d?)?)?"
_PLAIN = {"": _WHOLE, POINT: _FRACTION.format(r"\."), COMMA: _FRACTION.format(",")}
_CODE = re.compile(r"[-+]?0\d.*|\+\d{7,}|-?\d{19,}")
"""Digits that a number would not keep, such as those of postcodes and telephones."""


def _digits(mark: str, text: str) -> str:
    """A number as Python writes it."""
    if not _NUMBERS[mark].fullmatch(text := text.replace("\N{MINUS SIGN}", "-")):
        raise ValueError(text)
    return text.translate(_DIGITS[mark])


def _number(mark: str, make: Callable[[str], Any], text: str) -> Any:
    return make(_digits(mark, text))


def _integer(text: str) -> int:
    number = int(text)
    is_plain = str(number) == text or (f"{number:+}" == text and not _CODE.fullmatch(text))
    if not is_plain or not -(1 << 63) <= number < 1 << 63:
        raise ValueError(text)
    return number


def _float(text: str) -> float:
    number, (digits, _, _) = float(text), text.lower().lstrip("+-").partition("e")
    is_out_of_range = number in (0, math.inf, -math.inf) and re.search("[1-9]", digits)
    if is_out_of_range or (text.lstrip("+-").isdigit() and number != int(text)):
        raise ValueError(text)
    return number


def _guessed_float(text: str) -> float:
    number = _float(text)
    is_long = abs(number) >= 10**FLOAT_DIGITS and "e" not in text.lower() and math.isfinite(number)
    if _CODE.fullmatch(text) or (is_long and is_rounded(text)):
        raise ValueError(text)
    return number


def is_rounded(digits: str) -> bool:
    """Whether a number has digits that no float would have been printed with."""
    number, exact = float(digits), Decimal(digits)
    count = len(exact.normalize().as_tuple().digits)
    return exact not in (Decimal(repr(number)), Decimal(f"{number:.{count - 1}e}"), Decimal(number))


INTEGER = Spelling("integer", pa.int64(), _integer, _WHOLE)
INTEGERS = {
    mark: Spelling(
        f"integer like {mark[:5] or '1 234'}",
        pa.int64(),
        partial(_number, mark, _integer),
        _WHOLE,
        mark,
    )
    for mark in _NUMBERS
}
FLOATS = {
    mark: Spelling(
        mark or "number", pa.float64(), partial(_number, mark, _guessed_float), one, mark
    )
    for mark, one in _PLAIN.items()
}
DIGITS = {
    mark: Spelling(mark or "number", pa.string(), partial(_digits, mark), one, mark)
    for mark, one in _PLAIN.items()
}
"""For the numbers of a declared type, which may have leading zeros: they only lose their marks."""


# Dates and times

_DAY = r"[12]\d{3}-\d\d-\d\d"
_CLOCK = r"[ T]\d\d:\d\d:\d\d"
_MOMENT = re.compile(
    r"\d{4}-\d\d-\d\d(([ T]\d\d(:\d\d){0,2}|T\d{4}|T\d{6})([.,](?P<fraction>\d+))?"
    r" ?(Z|[-+][\d:]+)?)?",
    re.ASCII | re.IGNORECASE,
)
"""Python also takes any character for the T, and so the code 2026-01-05-12 for noon."""
_DIGITS_OF = {"us": 6, "ns": 9}
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_DAYS = (
    *(day.replace("/", mark) for day in ("%d/%m/%Y", "%m/%d/%Y", "%Y/%m/%d") for mark in "/.-"),
    *("%d %b %Y", "%d-%b-%Y", "%b %d, %Y"),
)
_TIMES = ("", " %H:%M", " %H:%M:%S", " %H:%M:%S.%f", " %I:%M %p", " %I:%M:%S %p")
_strptime = lru_cache(DATES_MAX)(datetime.strptime)


def _iso_date(text: str) -> date:
    return date.fromisoformat(text if _MOMENT.fullmatch(text) else "")


def _iso_moment(unit: str, has_zone: bool, text: str) -> int:
    """The units since 1970, since a `datetime` has no nanoseconds."""
    if not (parts := _MOMENT.fullmatch(text)):
        raise ValueError(text)
    moment, digits = datetime.fromisoformat(text), _DIGITS_OF[unit]
    fraction = (parts["fraction"] or "").rstrip("0").ljust(digits, "0")
    since = moment.replace(tzinfo=moment.tzinfo or UTC, microsecond=0) - _EPOCH
    count: int = since // timedelta(seconds=1) * 10**digits + int(fraction)
    if (moment.tzinfo is not None) != has_zone or len(fraction) > digits or abs(count) >> 63:
        raise ValueError(text)
    return count


def _by_pattern(pattern: str, has_time: bool, text: str) -> date:
    try:
        moment = _strptime(text, pattern)
    except ValueError:
        if "%b" not in pattern:
            raise
        moment = _strptime(text, pattern.replace("%b", "%B"))  # May does not show which it is
    return moment if has_time else moment.date()


def _guessed_pattern(name: str) -> Spelling:
    """Most texts are none of these, which their shape shows much sooner than `strptime`."""
    spelling, shape = _pattern(name), re.sub("%.", r"\\w+", re.escape(name)).replace(r"\ ", r"\s+")
    return replace(spelling, parse=partial(_if_matching, shape, spelling.parse))


def _if_matching(pattern: str, parse: Callable[[str], Any], text: str) -> Any:
    if not re.fullmatch(pattern, text):
        raise ValueError(text)
    return parse(text)


def _pattern(name: str) -> Spelling:
    has_time = re.search("%[HIMSXcz]", name) is not None
    kind = pa.timestamp("us", "UTC" if "%z" in name else None) if has_time else pa.date32()
    return Spelling(name, kind, partial(_by_pattern, name, has_time))


ISO = (
    Spelling("date", pa.date32(), _iso_date, _DAY),
    *(
        Spelling(
            "timestamp" + " with nanoseconds" * (unit == "ns") + " with a zone" * bool(zone),
            pa.timestamp(unit, zone),
            partial(_iso_moment, unit, bool(zone)),
            rf"{_DAY}{_CLOCK}(?:\.\d{{1,{digits}}})?" + r"(?:Z|[-+]\d\d(?::\d\d)?)" * bool(zone),
        )
        for zone in (None, "UTC")
        for unit, digits in _DIGITS_OF.items()
    ),
)
PATTERNS = tuple(_guessed_pattern(day + time) for day in _DAYS for time in _TIMES)


def _clock(text: str) -> str:
    """A time of day with 24 hours and a decimal point."""
    if half_day := re.fullmatch(r"(0?[1-9]|1[0-2])(:[\d:.,]+)\s?([ap])m", text, re.IGNORECASE):
        text = f"{int(half_day[1]) % 12 + 12 * (half_day[3] in 'Pp')}{half_day[2]}"
    return text.replace(",", ".")


CLOCK = Spelling("time of day", pa.string(), _clock, r"[\d:.]+")
"""For a declared type, as DIGITS is."""


# Other values

_BYTE = r"(25[0-5]|2[0-4]\d|1\d\d|[1-9]?\d)"
_BOOLEANS = {"true": True, "false": False}


def _boolean(text: str) -> bool:
    if (value := _BOOLEANS.get(text.lower())) is None:
        raise ValueError(text)
    return value


def matching(name: str, pattern: str) -> Spelling:
    """The spelling of the texts that match a regular expression."""
    return Spelling(name, pa.string(), partial(_if_matching, pattern, str))


TEXT = Spelling("text", pa.string(), str)
BOOLEAN = Spelling("boolean", pa.bool_(), _boolean, "true|false")
ADDRESS = matching("address", rf"{_BYTE}(\.{_BYTE}){{3}}")


def named(name: str) -> Spelling | None:
    """The spelling that `schema=` means by a sample number or a pattern of `strptime`."""
    if name in (POINT, COMMA):
        return Spelling(name, pa.float64(), partial(_number, name, _float), _PLAIN[name], name)
    return _pattern(name) if "%" in name else None
