"""Tells undecided CSV columns from typed columns and text, by their values alone.

Each `doubt_...` function returns the reason why a column is undecided, or None.
"""

import re
from collections.abc import Iterable

import pyarrow as pa
from pyarrow import compute

from peerdisco.dataset.sources.csv.columns import NO_COMMA, Column, find_unit
from peerdisco.dataset.sources.csv.spellings import (
    BOOLEAN,
    COMMA,
    DIGITS,
    DOUBTFUL_DELIMITERS,
    FLOATS,
    INTEGER,
    ISO,
    PATTERNS,
    POINT,
    TEXT,
    TIME,
    UNITS,
    derive_patterns,
    distinct_values,
    is_rounded,
    sample_values,
    trim_values,
)
from peerdisco.dataset.sources.doubts import AS_TEXT, Doubt

FLOAT_LENGTH = 18
"""A number that is longer, without its sign and leading zeros, may have too many digits."""
MARKERS_MAX = 5
MARKER_LENGTH = 20
"""Limits on the strings that are suggested for `null_values=`."""

_WHOLE = r"\d+|\d{1,3}([.,' \xa0]\d{3})+|\d\d?(,\d\d)+,\d{3}"
_SIGN = "[-+(\N{MINUS SIGN}]"
_NUMBER = rf"{_SIGN}?[{UNITS}]? ?-?(({_WHOLE})([.,]\d*)?|[.,]\d+)(e[-+]?\d+)? ?[{UNITS}]?[-)]?"
_DAY = r"(0?[1-9]|[12]\d|3[01])"
_MONTH = r"(jan|feb|mar|apr|may|jun|jul|aug|sep|oct|nov|dec)[a-z]*\.?"
_YEAR = r"([12]\d|99)?\d\d"
_DATE = (
    rf"{_DAY}[-/.]{_DAY}[-/.]{_YEAR}|(0001|{_YEAR})[-/.]({_DAY}|{_MONTH})[-/.]{_DAY}"
    rf"|({_DAY}[-/. ]+{_MONTH}|{_MONTH}[-/ ]+{_DAY}),?[-/ ]{_YEAR}"
)
_TIME = (
    rf"([a-z]+,? )?({_DATE})([ T:,]+\d\d?:\d\d.*)?|[a-z]{{3}} {_MONTH} +{_DAY} \d\d:\d\d.*"
    r"|\d+(:\d\d)+([.,]\d+)?( ?[ap]m|Z|[-+]\d\d(:\d\d)?)?"
)
"""With `_NUMBER`, this matches numbers and times in any format, even one that we cannot parse."""
_CODE = r"[\pL\d-]*(\d[\pL-]|[\pL-]\d)[\pL\d-]*"
_IDENTIFIER = r"[-+]?0\d+([.,]\d+)?|\+\d{7,}|-?\d{19,}"
"""Matches the digits that no number preserves, and the largest 64-bit integers."""
_GROUPS = re.compile(r"\+?\d{3}([,. ]\d{3}){2,}|\d{3} \d{3}|\+\d+( \d{3})+")
"""Matches numbers that could also be lists or telephone numbers."""
_TWO_NUMBERS = re.compile(r"\d+(,\d+)?")
_MANY_DIGITS = r"[1-9]([.,]?\d){17}"


def doubt_later_values(
    column: Column, strings: pa.Array, delimiter: str, *, is_start: bool
) -> Doubt | None:
    """Return why a block of values that the sample did not contain leaves a column undecided.

    `is_start` is True if the task has read the file from its start.
    """
    if column.spelling == TEXT:
        values = pa.concat_arrays([pa.array([column.cause]), strings.unique()])
        return doubt_text(column.name, distinct_values(values))
    doubt = doubt_numbers(column, strings, delimiter) if column.is_widened else None
    return doubt or (doubt_format(column, strings, delimiter) if is_start else None)


def find_rounded(column: Column, strings: pa.Array) -> str:
    """Return one of a float column's numbers that has more digits than a float holds, or ""."""
    long = strings.filter(
        compute.greater(compute.binary_length(compute.ascii_ltrim(strings, "-0.")), FLOAT_LENGTH)
    )
    long = trim_values(long.filter(compute.match_substring_regex(long, _MANY_DIGITS)))
    digits = DIGITS[column.spelling.mark]
    numbers = filter(digits.fits, sample_values(long))
    return next((text for text in numbers if is_rounded(digits.parse(text))), "")


def _split(values: pa.Array, pattern: str) -> tuple[pa.Array, pa.Array]:
    """Return the values that match a pattern as a whole, and the others."""
    is_match = compute.match_substring_regex(values, f"^(?:{pattern})$", ignore_case=True)
    return values.filter(is_match), values.filter(compute.invert(is_match))


def _list_identifiers(values: pa.Array) -> Iterable[str]:
    return (text for text in _split(values, _IDENTIFIER)[0].to_pylist() if not INTEGER.fits(text))


def classify_values(values: pa.Array) -> str:
    """Return the kind of most of some distinct values: "number", "time" or "text"."""
    if 2 * len(_split(values, r"\D*")[1]) <= len(values):  # This saves compiling the patterns.
        return "text"
    times, rest = _split(values, _TIME)
    numbers, others = _split(rest, _NUMBER)
    if 2 * len(others) >= len(values):
        return "text"
    return "time" if len(times) > len(numbers) else "number"


def find_cause(values: pa.Array) -> str:
    """Return the value that best explains why a column with these distinct values is text."""
    others = _split(values, f"{_NUMBER}|{_TIME}")[1]
    examples = (_list_identifiers(values), *map(sample_values, (_split(others, _CODE)[0], others)))
    return next((text for texts in examples for text in texts), "")


def doubt_text(name: str, values: pa.Array) -> Doubt | None:
    """Return why a column is undecided, given distinct values that no single format fits."""
    kind = classify_values(values)
    if kind == "text" or (kind == "number" and any(_list_identifiers(values))):
        return None
    typed, others = _split(values, f"{_NUMBER}|{_TIME}")
    is_whole = not len(_split(typed, r"-?\d+(e\d+)?")[1])
    if is_whole and (len(_split(others, _CODE)[0]) or not INTEGER.fits_all(typed)):
        return None
    doubt = doubt_unknown_format(name, typed)
    if not len(others):
        return doubt
    markers = tuple(sorted(others.to_pylist()))
    shown = " and ".join(f"{marker!r:.100}" for marker in markers[:2])
    reason = f"has {kind}s such as {typed[0].as_py()!r:.100}, but also {shown}"
    if len(markers) > MARKERS_MAX or max(map(len, markers)) > MARKER_LENGTH:
        return Doubt(name, reason, AS_TEXT)
    return Doubt(name, reason, doubt.kind, markers)


def doubt_unknown_format(name: str, values: pa.Array) -> Doubt:
    """Return a doubt with the most likely entry of `schema=` for some distinct values."""
    example = next(sample_values(values), "")
    numbers = Column(name, TEXT, currency=find_unit(values)).without_currency(values)
    formats = {
        "bigint": (INTEGER, numbers),
        POINT: (FLOATS[POINT], numbers),
        COMMA: (FLOATS[COMMA], numbers),
        "boolean": (BOOLEAN, values),
        "time": (TIME, values),
        "date": (ISO[0], values),
        "timestamp": (ISO[1], values),
        "timestamptz": (ISO[3], values),
        **{pattern.name: (pattern, values) for pattern in derive_patterns(example)},
    }
    invalid = {entry: spelling.read(texts)[1] for entry, (spelling, texts) in formats.items()}
    fitting = [entry for entry in formats if not invalid[entry]]
    if not fitting:
        odd = values[min(reversed(invalid.values()), key=len)[0]].as_py()
        return Doubt(
            name, f"fits no single format, because of values such as {odd!r:.100}", AS_TEXT
        )
    century = ". %y stands for the years 1969 to 2068" if "%y" in fitting[0] else ""
    reason = f"has values such as {example!r}, whose format may be {_join(fitting)}{century}"
    return Doubt(name, reason, fitting[0])


def _join(entries: Iterable[str]) -> str:
    return " or ".join(map(repr, entries))


def doubt_readings(name: str, example: str, entries: list[str]) -> Doubt:
    """Return the doubt about a column whose values fit several entries of `schema=`."""
    shown = f", as in {example!r}" if example else ""
    hint = ". thousands= decides this for all columns" if POINT in entries else ""
    return Doubt(name, f"can be read in two ways{shown}: {_join(entries)}{hint}", entries[0])


def doubt_numbers(column: Column, strings: pa.Array, delimiter: str) -> Doubt | None:
    """Return why the numbers or dates of a column may really be lists or codes."""
    if column.declared is not None or column.currency:
        return None
    odd = ""
    if pa.types.is_date(column.kind) or pa.types.is_timestamp(column.kind):
        values = distinct_values(strings)
        has_usual_year = len(_split(values, f"([a-z]+,? )?({_DATE}|{_MONTH} ).*")[0])
        odd = "" if has_usual_year or not len(values) else values[0].as_py()
        entry = "timestamp" if pa.types.is_timestamp(column.kind) else "date"
    elif column.spelling != INTEGER and column.kind in (pa.int64(), pa.float64()):
        texts = _split(distinct_values(strings), r"[-+]?\d+")[1].to_pylist()
        is_list = column.spelling.mark == COMMA and delimiter != ";"
        patterns = (_GROUPS, _TWO_NUMBERS) if is_list else (_GROUPS,)
        is_odd = texts and any(all(map(pattern.fullmatch, texts)) for pattern in patterns)
        odd = texts[0] if is_odd else ""
        entry = column.spelling.mark or POINT
    if not odd:
        return None
    return Doubt(
        column.name, f"has values such as {odd!r:.100}, which may be lists or codes", entry
    )


def doubt_format(column: Column, strings: pa.Array, delimiter: str) -> Doubt | None:
    """Return how a column's values in one file fit two number or date formats.

    In that case, the format was taken from other columns or files.
    """
    spelling = column.spelling
    if spelling.mark:
        chosen = DIGITS[spelling.mark]
        other = DIGITS[COMMA if spelling.mark == POINT else POINT]
    else:
        chosen = spelling
        swapped = spelling.name.translate(str.maketrans("dm", "md"))
        other = next((pattern for pattern in PATTERNS if pattern.name == swapped), spelling)
    if other == chosen or not other.fits_all(values := distinct_values(strings)):
        return None
    is_usual = spelling.mark == POINT and delimiter not in DOUBTFUL_DELIMITERS
    if is_usual and NO_COMMA.fits_all(values):
        return None
    both = (text for text in values.to_pylist() if chosen.fits(text))
    odd = next((text for text in both if chosen.parse(text) != other.parse(text)), "")
    entries = [type_prefix(column.declared) + each.name for each in (chosen, other)]
    return doubt_readings(column.name, odd, entries) if odd else None


def type_prefix(kind: pa.DataType | None) -> str:
    """Return the words that precede the example value in a suggested `schema=` entry."""
    if kind is not None and pa.types.is_decimal(kind):
        return f"decimal({kind.precision}, {kind.scale}) like "
    return "bigint like " if kind is not None and pa.types.is_integer(kind) else ""
