"""The number, date and other value formats that can occur in CSV files.

A `Spelling` is one such format, and `types.py` chooses one for each column. Job packs refer to that
class and to the parse functions by name, so they must not be renamed.
"""

import json
import math
import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from functools import lru_cache, partial
from itertools import permutations
from typing import Any

import pyarrow as pa
from pyarrow import compute

from peerdisco.dataflow.columns.json_types import JSON

MISSING = ("", "NA", "N/A", "n/a", "#N/A", "null", "NULL", "None", "\\N")
"""The strings that mean null in any column other than a string column."""
POINT = "1,234.5"
COMMA = "1.234,5"
"""The names of the number formats with a decimal point and a decimal comma in `schema=`."""
MARKS_BY_THOUSANDS = {",": POINT, ".": COMMA}
UNITS = "$€£¥%"
"""The signs of amounts and percentages."""
SHEET = ""
"""Stands for the delimiter of an Excel sheet."""
DOUBTFUL_DELIMITERS = (";", SHEET)
"""With these delimiters, a point in text such as `1.250` may well separate thousands."""
DATES_MAX = 1 << 14
"""The number of parsed dates that each process caches."""
FLOAT_DIGITS = 15
"""The number of decimal digits that a 64-bit float always preserves."""
MATCHED_CHARACTERS_MAX = 1000
"""A longer string is not compared with the many patterns of dates and similar values."""
PROBES = 20
"""The number of values on which a format is tested before it is tried on all values."""

type InvalidIndexes = Sequence[int]
"""The indexes of the values that could not be parsed."""


@dataclass(frozen=True)
class Spelling:
    """A format in which CSV values are written, such as `1.234,5` or `%d/%m/%Y`.

    Attributes:
        kind: The Arrow type of the parsed values.
        parse: Parses one string, or raises ValueError.
        plain: A regular expression for the strings that a fast Arrow cast parses correctly, once a
            decimal comma is replaced by a point.
        mark: POINT or COMMA for a number format with separators, otherwise empty.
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
        return all(map(self.fits, sample_values(values))) and not self.read(values)[1]

    def read(self, strings: pa.Array) -> tuple[pa.Array, InvalidIndexes]:
        """Parse strings, and return the values and the indexes of the invalid strings.

        Missing and invalid values become null.
        """
        values = self._cast(strings)
        if values is None:
            strings = trim_values(strings)
            values = self._cast(strings)
        if values is not None:
            return values, ()
        encoded = strings.dictionary_encode()
        parsed = []
        for text in encoded.dictionary.to_pylist():
            try:
                parsed.append(self.parse(text))
            except ValueError:
                parsed.append(None)
        values = pa.array(parsed, self.kind).take(encoded.indices)
        return values, find_invalid(strings, values)

    def _cast(self, strings: pa.Array) -> pa.Array | None:
        if self.plain and _all_match(strings, self.plain):
            if self.mark == COMMA:
                strings = compute.replace_substring(strings, ",", ".")
            with suppress(pa.ArrowInvalid):
                return strings.cast(self.kind)
        return None


def trim_values(strings: pa.Array) -> pa.Array:
    """Strip surrounding whitespace, and replace markers such as "NA" with null."""
    strings = compute.utf8_trim_whitespace(strings)
    return compute.if_else(compute.is_in(strings, pa.array(MISSING)), None, strings)


def distinct_values(strings: pa.Array) -> pa.Array:
    """Return the distinct non-missing strings, without surrounding whitespace."""
    return trim_values(strings).drop_null().unique()


def sample_values(values: pa.Array) -> Iterator[str]:
    """Return a small, evenly spaced sample of the values."""
    return (values[index].as_py() for index in range(0, len(values), len(values) // PROBES + 1))


def best_formats(spellings: Iterable[Spelling], values: pa.Array) -> list[Spelling]:
    """Return the formats that parse the most values.

    Formats that parse less than a quarter of a small sample are not considered.
    """
    sample = Counter(sample_values(values))
    likely = [
        spelling
        for spelling in spellings
        if 4 * sum(count for text, count in sample.items() if spelling.fits(text))
        >= max(1, sample.total())
    ]
    invalid_counts = [len(spelling.read(values)[1]) for spelling in likely]
    return [
        spelling
        for spelling, count in zip(likely, invalid_counts, strict=True)
        if count == min(invalid_counts)
    ]


def find_invalid(strings: pa.Array, values: pa.Array) -> InvalidIndexes:
    """Return the indexes at which a non-null string was parsed to null."""
    if strings.null_count == values.null_count:
        return ()
    indexes: InvalidIndexes = compute.indices_nonzero(
        compute.and_(strings.is_valid(), values.is_null())
    ).to_pylist()
    return indexes


def _all_match(strings: pa.Array, pattern: str) -> bool:
    """Return True if every non-null string matches the pattern.

    The strings are joined first, because one search is several times faster than many.
    """
    strings = strings.drop_null()
    if not len(strings):
        return True
    joined = compute.binary_join(pa.ListArray.from_arrays([0, len(strings)], strings), "\n")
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
"""Number patterns, keyed by separator style. The empty key is for unambiguous numbers."""
_DIGITS = {
    POINT: str.maketrans("", "", "," + _GAPS),
    COMMA: str.maketrans(",", ".", "." + _GAPS),
    "": str.maketrans("", "", _GAPS),
}
_WHOLE = r"0|-?[1-9]\d{0,14}"
_FRACTION = r"-?(?:0|[1-9]\d{{0,14}})(?:{}\d{{1,99}}(?:[eE][-+]?\d\d?)?)?"
_PLAIN = {"": _WHOLE, POINT: _FRACTION.format(r"\."), COMMA: _FRACTION.format(",")}
_CODE = re.compile(r"[-+]?0\d.*|\+\d{7,}|-?\d{19,}")
"""Matches digit strings that parsing would damage, such as postcodes and phone numbers."""


def _digits(mark: str, text: str) -> str:
    """Normalize a formatted number to Python syntax, or raise ValueError if it is invalid."""
    text = text.replace("\N{MINUS SIGN}", "-")
    if not _NUMBERS[mark].fullmatch(text):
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
    number = float(text)
    digits, _, _ = text.lower().lstrip("+-").partition("e")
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
    """Return True if converting a decimal string to a float would lose some of its digits."""
    number = float(digits)
    exact = Decimal(digits)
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
        mark or "number", pa.float64(), partial(_number, mark, _guessed_float), pattern, mark
    )
    for mark, pattern in _PLAIN.items()
}
DIGITS = {
    mark: Spelling(mark or "number", pa.string(), partial(_digits, mark), pattern, mark)
    for mark, pattern in _PLAIN.items()
}
"""Formats for declared numeric columns. They only normalize separators, and allow leading zeros."""


# Dates and times

_DAY = r"[12]\d{3}-\d\d-\d\d"
_CLOCK = r"[ T]\d\d:\d\d:\d\d"
_MOMENT = re.compile(
    r"\d{4}-\d\d-\d\d(([ T]\d\d(:\d\d){0,2}|T\d{4}|T\d{6})([.,](?P<fraction>\d+))?"
    r" ?(Z|[-+][\d:]+)?)?",
    re.ASCII | re.IGNORECASE,
)
"""Matches ISO timestamps. `fromisoformat` alone would also accept an ID like 2026-01-05-12."""
_DIGITS_OF = {"us": 6, "ns": 9}
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_DAYS = (
    *(day.replace("/", mark) for day in ("%d/%m/%Y", "%m/%d/%Y", "%Y/%m/%d") for mark in "/.-"),
    *("%d %b %Y", "%d-%b-%Y", "%b %d, %Y"),
)
_TIMES = ("", " %H:%M", " %H:%M:%S", " %H:%M:%S.%f", " %I:%M %p", " %I:%M:%S %p")
_MONTH = re.compile(
    r"\b(jan|feb|mar|apr|may|jun|jul|aug|sep|oct|nov|dec)"
    r"(uary|ruary|ch|il|e|y|ust|t|tember|ober|ember)?\b(\.(?= ))?",
    re.IGNORECASE,
)
_strptime = lru_cache(DATES_MAX)(datetime.strptime)


def _iso_date(text: str) -> date:
    return date.fromisoformat(text if _MOMENT.fullmatch(text) else "")


def _iso_moment(unit: str, has_zone: bool, text: str) -> int:
    """Parse an ISO timestamp to an integer count of `unit` since 1970.

    The result is an integer because `datetime` cannot represent nanoseconds.
    """
    text = text.removesuffix(" UTC") + "Z" if text.endswith(" UTC") else text
    parts = _MOMENT.fullmatch(text)
    if not parts:
        raise ValueError(text)
    timestamp = datetime.fromisoformat(text)
    digits = _DIGITS_OF[unit]
    fraction = (parts["fraction"] or "").rstrip("0").ljust(digits, "0")
    since = timestamp.replace(tzinfo=timestamp.tzinfo or UTC, microsecond=0) - _EPOCH
    count: int = since // timedelta(seconds=1) * 10**digits + int(fraction)
    if (timestamp.tzinfo is not None) != has_zone or len(fraction) > digits or abs(count) >> 63:
        raise ValueError(text)
    return count


def _by_pattern(pattern: str, has_time: bool, text: str) -> date:
    try:
        timestamp = _strptime(text, pattern)
    except ValueError:
        if "%b" not in pattern:
            raise
        # Months may be written in full, or shortened in several ways.
        timestamp = _strptime(_MONTH.sub(r"\1", text), pattern)
    return timestamp if has_time else timestamp.date()


def _guessed_pattern(name: str) -> Spelling:
    """Build a date format that rejects most strings with a regex before it tries `strptime`."""
    spelling = _pattern(name)
    shape = re.sub("%.", r"\\w+", re.escape(name)).replace(r"\ ", r"\s+")
    return replace(spelling, parse=partial(_if_matching, shape, spelling.parse))


def _if_matching(pattern: str, parse: Callable[[str], Any], text: str) -> Any:
    if len(text) > MATCHED_CHARACTERS_MAX or not re.fullmatch(pattern, text):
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
            "timestamp"
            + (" with nanoseconds" if unit == "ns" else "")
            + (" with a zone" if zone else ""),
            pa.timestamp(unit, zone),
            partial(_iso_moment, unit, bool(zone)),
            rf"{_DAY}{_CLOCK}(?:\.\d{{1,{digits}}})?"
            + (r"(?:Z|[-+]\d\d(?::\d\d)?)" if zone else ""),
        )
        for zone in (None, "UTC")
        for unit, digits in _DIGITS_OF.items()
    ),
)
PATTERNS = tuple(_guessed_pattern(day + clock) for day in _DAYS for clock in _TIMES)
_DIRECTIVES = {
    r"((?<=:\d\d)|(?<=:\d\d )|(?<=\.\d{3})|(?<=\.\d{6}))[-+]\d\d:?\d\d\b|(?<=\d)Z$": "%z",
    r"\d\d?:\d\d:\d\d(?=.*[AP]M)": "%I:%M:%S",
    r"\d\d?:\d\d(?=.*[AP]M)": "%I:%M",
    r"\d\d?:\d\d:\d\d": "%H:%M:%S",
    r"\d\d?:\d\d": "%H:%M",
    r"(?<=%S)\.\d+": ".%f",
    r"(?<![a-z%])[AP]M\b|(?<=%[MS])[AP]M\b": "%p",
    r"\b(mon|tue|wed|thu|fri|sat|sun)\b": "%a",
    r"\b(mon|tues|wednes|thurs|fri|satur|sun)day\b": "%A",
    _MONTH.pattern: "%b",
    r"\d{4}": "%Y",
}
"""The parts of a date whose `strptime` directive is clear, in the order in which they are found."""


def derive_patterns(example: str) -> list[Spelling]:
    """Return the usual `strptime` formats that have the shape of a date.

    There are none if the date has a word, such as the name of a zone, whose meaning would be lost.
    """
    template = example.replace("%", "%%")
    for pattern, directive in _DIRECTIVES.items():
        template = re.sub(pattern, directive, template, flags=re.IGNORECASE)
    known = template.replace("%b", "%m").replace("%Y", "%y")
    missing = [directive for directive in ("%d", "%m", "%y") if directive not in known]
    parts = re.split(r"\d+", template)
    has_word = re.search(r"[^\W\dT]", re.sub("%.|GMT$|UTC$", "", template))
    directives = re.findall("%.", template)
    if has_word or len(parts) != len(missing) + 1 or len(set(directives)) < len(directives):
        return []
    spellings = []
    for order in permutations(missing):
        is_usual = "%y" not in order or order[-1] == "%y" or order == ("%y", "%m", "%d")
        pattern = "".join(map("".join, zip(parts, (*order, ""), strict=True)))
        if is_usual and not re.match(r"%Y.%d", pattern):
            spellings.append(_pattern(pattern))
    return spellings


def _clock(text: str) -> str:
    """Normalize a time of day to the 24-hour clock, with a decimal point."""
    half_day = re.fullmatch(r"(0?[1-9]|1[0-2])(:[\d:.,]+)\s?([ap])m", text, re.IGNORECASE)
    if half_day:
        hour = int(half_day[1]) % 12 + (12 if half_day[3] in "Pp" else 0)
        text = f"{hour}{half_day[2]}"
    return text.replace(",", ".")


def _time_of_day(text: str) -> time:
    clock = _clock(text)
    if not re.fullmatch(r"([01]?\d|2[0-3]):\d\d(:\d\d(\.\d{1,6}0*)?)?", clock, re.ASCII):
        raise ValueError(text)
    return time.fromisoformat(clock if clock[2] == ":" else f"0{clock}")


TIME = Spelling("time", pa.time64("us"), _time_of_day)
CLOCK = Spelling("time of day", pa.string(), _clock, r"[\d:.]+")
"""The format for columns that are declared as a time of day. It only normalizes the string."""


# Other values

_BYTE = r"(25[0-5]|2[0-4]\d|1\d\d|[1-9]?\d)"
_BOOLEANS = {"true": True, "false": False}


def _boolean(text: str) -> bool:
    value = _BOOLEANS.get(text.lower())
    if value is None:
        raise ValueError(text)
    return value


def _json_document(text: str) -> str:
    json.loads(text)
    return text


def format_from_regex(name: str, pattern: str) -> Spelling:
    """Return a string format that accepts only values matching a regular expression."""
    return Spelling(name, pa.string(), partial(_if_matching, pattern, str))


TEXT = Spelling("text", pa.string(), str)
JSON_TEXT = Spelling("json", JSON, _json_document)
BOOLEAN = Spelling("boolean", pa.bool_(), _boolean, "true|false")
ADDRESS = format_from_regex("address", rf"{_BYTE}(\.{_BYTE}){{3}}")


def format_from_name(name: str) -> Spelling | None:
    """Return the format for a `strptime` pattern or a name like "1.234,5", otherwise None."""
    if name in (POINT, COMMA):
        return Spelling(name, pa.float64(), partial(_number, name, _float), _PLAIN[name], name)
    return _pattern(name) if "%" in name else None
