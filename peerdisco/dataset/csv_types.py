"""The types of CSV columns: how each is spelled, and which spelling a sample of a column has.

A guess never chooses between two readings of the same text: then it asks for `schema=`.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, date, datetime
from decimal import Decimal
from functools import lru_cache, partial
from typing import Any

import pyarrow as pa
from pyarrow import types

from peerdisco.errors import BadQuery

MISSING = frozenset({"", "NA", "N/A", "n/a", "#N/A", "null", "NULL", "None", "\\N"})
"""What stands for null in a column that is not text."""
POINT, COMMA = "1,234.5", "1.234,5"
"""The spellings of numbers, as `schema=` names them."""
DATES_MAX = 1 << 14
"""How many parsed dates a process remembers."""
PROBES = 20
"""How many values show whether a column of text is mostly of another type."""

_NUMBER = r"[-+]?((\d+|[1-9]\d{{0,2}}([{1}' \xa0\u202f]\d{{3}})+)([{0}]\d*)?|[{0}]\d+)(e[-+]?\d+)?"
_NUMBERS = {
    name: re.compile(_NUMBER.format(*marks) + "|[-+]?(nan|inf(inity)?)", re.ASCII | re.IGNORECASE)
    for name, marks in ((POINT, ".,"), (COMMA, ",."))
}
_DIGITS = {
    POINT: str.maketrans("", "", ",' \xa0\u202f"),
    COMMA: str.maketrans(",", ".", ".' \xa0\u202f"),
}
_WHOLE = r"0|-?[1-9]\d{0,14}"
_FRACTIONS = {POINT: rf"{_WHOLE}|-?\d+\.\d+", COMMA: rf"{_WHOLE}|-?\d+,\d+"}
_DAY = r"[12]\d{3}-\d\d-\d\d"
_MOMENT = _DAY + r"[ T]\d\d:\d\d:\d\d(\.\d{1,6})?"
_AMOUNT = re.compile(r"-?[$€£¥] ?-?[\d.,]+|-?[\d.,]+ ?[$€£¥%]")
_CODE = re.compile(r"0\d+|\+\d{7,}|-?\d{19,}")
"""Digits that a number would not keep, such as those of postcodes and telephones."""
_BOOLEANS = {"true": True, "false": False}
_ISO = re.compile(r"\d{4}-\d\d-\d\d")
_LIKE_DATE = re.compile(r"\d{1,4}([-/.])\w{1,3}\1\d\d(\d\d)?( .*)?")
_DAYS = (
    *(day.replace("/", mark) for day in ("%d/%m/%Y", "%m/%d/%Y", "%Y/%m/%d") for mark in "/.-"),
    *("%d %b %Y", "%d %B %Y", "%d-%b-%Y", "%b %d, %Y", "%B %d, %Y"),
)
_TIMES = ("", " %H:%M", " %H:%M:%S", " %H:%M:%S.%f", " %I:%M %p", " %I:%M:%S %p")


@dataclass(frozen=True)
class Spelling:
    """A type, and the function that reads its texts or raises ValueError.

    Attributes:
        plain: Matches texts of which a cast of Arrow, with a point for a comma, makes the same.
    """

    name: str
    kind: pa.DataType
    parse: Callable[[str], Any]
    plain: str = ""

    def fits(self, text: str) -> bool:
        try:
            self.parse(text)
        except ValueError:
            return False
        return True


def _integer(text: str) -> int:
    number = int(text)
    is_plain = str(number) == text or (f"{number:+}" == text and not _CODE.fullmatch(text))
    if not is_plain or number.bit_length() > 63:
        raise ValueError(text)
    return number


def _number(name: str, make: Callable[[str], Any], text: str) -> Any:
    if not _NUMBERS[name].fullmatch(text := text.replace("\N{MINUS SIGN}", "-")):
        raise ValueError(text)
    return make(text.translate(_DIGITS[name]))


def _guessed_float(text: str) -> float:
    if text.lstrip("+-").isdigit() and (_CODE.fullmatch(text) or float(text) != int(text)):
        raise ValueError(text)
    return float(text)


def _boolean(text: str) -> bool:
    if (value := _BOOLEANS.get(text.lower())) is None:
        raise ValueError(text)
    return value


def _nothing(text: str) -> None:
    raise ValueError(text)


def _iso_date(text: str) -> date:
    return date.fromisoformat(text if _ISO.match(text) else "")


def _iso_moment(has_zone: bool, text: str) -> datetime:
    moment = datetime.fromisoformat(text if _ISO.match(text) else "")
    if (moment.tzinfo is not None) != has_zone or re.search(r"[.,]\d{6}0*[1-9]", text):
        raise ValueError(text)
    return moment.astimezone(UTC) if has_zone else moment


def _by_pattern(pattern: str, has_time: bool, text: str) -> date:
    moment = _strptime(text, pattern)
    return moment if has_time else moment.date()


_strptime = lru_cache(DATES_MAX)(datetime.strptime)


def named(name: str) -> Spelling | None:
    """The spelling that `schema=` means by a sample number or a pattern of `strptime`."""
    if name in _NUMBERS:
        return Spelling(name, pa.float64(), partial(_number, name, float), _FRACTIONS[name])
    if "%" not in name:
        return None
    has_time = re.search("%[HIMSXcz]", name) is not None
    kind = pa.timestamp("us", "UTC" if "%z" in name else None) if has_time else pa.date32()
    return Spelling(name, kind, partial(_by_pattern, name, has_time))


TEXT = Spelling("text", pa.string(), str)
_UNSEEN = Spelling("empty, as it is in the first rows", pa.string(), _nothing)
"""Of a column without a sampled value. Read as text, later numbers would put 9 above 10."""
_PLAIN = (
    Spelling("integer", pa.int64(), _integer, _WHOLE),
    Spelling("boolean", pa.bool_(), _boolean),
    Spelling("date", pa.date32(), _iso_date, _DAY),
    Spelling("timestamp", pa.timestamp("us"), partial(_iso_moment, False), _MOMENT),
    Spelling(
        "timestamp with a zone",
        pa.timestamp("us", "UTC"),
        partial(_iso_moment, True),
        _MOMENT + "Z",
    ),
)
"""Spellings with one reading; the first that fits is taken."""
_FLOATS = [
    Spelling(name, pa.float64(), partial(_number, name, _guessed_float), _FRACTIONS[name])
    for name in _NUMBERS
]
_DATES = [one for day in _DAYS for time in _TIMES if (one := named(day + time))]


def guessed(
    sample: Mapping[str, Sequence[str]],
    delimiter: str,
    declared: Mapping[str, Spelling | pa.DataType],
    warn: Callable[[str], None],
) -> dict[str, Spelling]:
    """The spelling of each column of a sample. Raises BadQuery if two would fit."""
    values = {
        name: [text for text in dict.fromkeys(map(str.strip, texts)) if text not in MISSING]
        for name, texts in sample.items()
    }
    fitting = {name: _fitting(texts) for name, texts in values.items()}
    # One file has one decimal mark, so a column that shows it decides for the others.
    marks = [one for one in _FLOATS if [one] in fitting.values()]
    found = {}
    for name, options in fitting.items():
        kind = declared.get(name)
        if options == _FLOATS:
            is_usual = delimiter != ";" and not any("," in text for text in values[name])
            has_mark = any(set(text) & {".", ","} for text in values[name])
            options = marks if len(marks) == 1 else _FLOATS[: 1 if is_usual or not has_mark else 2]
        if isinstance(kind, Spelling) or kind == TEXT.kind:
            found[name] = kind if isinstance(kind, Spelling) else TEXT
        elif len(options) > 1 and (len(options) > 2 or "%b" not in options[0].name):
            remedies = " or ".join(f"schema={ {name: one.name} }" for one in options)
            raise BadQuery(
                f"the column {name!r} can be read in two ways, as in {values[name][0]!r}: pass "
                f"{remedies}"
            )
        elif kind is not None:
            found[name] = _as_type(kind, [*options, *_mostly(values[name]), *marks])
        elif not any(sample[name]):
            found[name] = _UNSEEN
        else:
            found[name] = _narrowest(options[0], values[name]) if options else TEXT
            if not options and (doubt := _doubt(name, values[name])):
                warn(doubt)
    return found


def _fitting(texts: Sequence[str]) -> list[Spelling]:
    if not texts:
        return []
    plain = next((one for one in _PLAIN if all(map(one.fits, texts))), None)
    if plain is not None:
        return [plain]
    others = _FLOATS + (_DATES if re.search(r"\d{4}", texts[0]) else [])
    return [one for one in others if all(map(one.fits, texts))]


def _narrowest(spelling: Spelling, texts: Sequence[str]) -> Spelling:
    """Numbers with marks between their thousands may be integers, too."""
    whole = Spelling("integer", pa.int64(), partial(_number, spelling.name, _integer), _WHOLE)
    return whole if spelling in _FLOATS and all(map(whole.fits, texts)) else spelling


def _mostly(texts: Sequence[str]) -> list[Spelling]:
    """The one spelling that most of the first values have, if there is one."""
    probes = texts[:PROBES]
    fitting = _fitting([text for text in probes if _fitting([text])])
    is_most = len(fitting) == 1 and 2 * sum(map(fitting[0].fits, probes)) > len(probes)
    return fitting if is_most else []


def _doubt(name: str, texts: Sequence[str]) -> str:
    """Say why a column that looks like numbers or dates is text."""
    if any(map(_CODE.fullmatch, texts)):
        return ""
    for usual in _mostly(texts):
        odd = next(text for text in texts if not usual.fits(text))
        return (
            f"the column {name!r} is read as text, because of {odd!r:.100}. Name its type in "
            "schema=; max_bad_records= can then set such rows aside"
        )
    if texts and all(map(_AMOUNT.fullmatch, texts[:PROBES])):
        return f"the column {name!r} is read as text, because of the unit in {texts[0]!r}"
    if texts and all(map(_LIKE_DATE.fullmatch, texts[:PROBES])):
        return (
            f"the column {name!r} is read as text. If {texts[0]!r} is a date, give its pattern, "
            f"as in schema={ {name: '%d/%m/%y'} }"
        )
    return ""


def _as_type(kind: pa.DataType, likely: Sequence[Spelling]) -> Spelling:
    """A declared type, in the first likely spelling that suits it."""
    parse: Callable[[str], Any] = str
    plain = ""
    if types.is_integer(kind) or types.is_floating(kind) or types.is_decimal(kind):
        name = next((one.name for one in likely if one in _FLOATS), POINT)
        make = int if types.is_integer(kind) else float if types.is_floating(kind) else Decimal
        parse, plain = partial(_number, name, make), _FRACTIONS[name] * (kind != pa.float32())
    elif types.is_date(kind) or types.is_timestamp(kind):
        parse = next((one.parse for one in likely if types.is_temporal(one.kind)), str)
    return Spelling(str(kind), kind, partial(_cast, parse, kind), plain)


def _cast(parse: Callable[[str], Any], kind: pa.DataType, text: str) -> Any:
    try:
        value = (given := pa.scalar(parse(text))).cast(kind)
    except (OverflowError, TypeError) as error:
        raise ValueError(text) from error
    if types.is_timestamp(given.type) and value.cast(given.type) != given:  # a date has no time
        raise ValueError(text)
    return value.as_py()


def column_name(header: str) -> str:
    """The name of a column; pandas writes its index without one."""
    return header or "unnamed"
