"""Warnings about CSV columns whose inferred type may not be what the user intended.

Each `warning_for_...` function returns the text of a warning, or "" if there is nothing to report.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from itertools import filterfalse, islice

import pyarrow as pa
from pyarrow import compute

from peerdisco.dataset.sources.csv.columns import CODES, GUESSED, NO_COMMA, SIGNS, Column
from peerdisco.dataset.sources.csv.spellings import (
    ADDRESS,
    COMMA,
    DIGITS,
    DOUBTFUL_DELIMITERS,
    FLOAT_DIGITS,
    INTEGER,
    ISO,
    PATTERNS,
    POINT,
    TEXT,
    Spelling,
    best_formats,
    distinct_values,
    is_rounded,
    sample_values,
    trim_values,
)

YEARS = range(1500, 2300)
FAR_YEARS = (1, 2999, 9999)
"""Plausible years, and placeholder years for "never" and "forever".

A date column that has none of these years may really contain identifiers.
"""
WATCHED_MIN = 10
"""The minimum number of values that a block needs before a string column is checked."""
CHECKS_MAX = 4
"""The maximum number of blocks in which a task closely checks a string column."""
CHECKED_VALUES = 2000
"""The number of evenly spaced values to check in each block."""
FLOAT_LENGTH = 20
"""The length beyond which a number is checked for digits that a float would lose."""
MARKER_LENGTH = 20
"""The maximum length of a string that is suggested for `null_values=`."""

_TYPED = tuple(spelling for spelling in GUESSED if spelling not in (ADDRESS, *SIGNS))
_STRING_HINTS = {
    r"-?[$€£¥] ?-?[\d.,]+|-?[\d.,]+ ?[$€£¥%]": ", because of the unit in {text!r}",
    r"(\d{1,4}([-/.])\w{1,3}\2\d\d(\d\d)?|\d\d? [A-Za-z]{3,9} \d{4})([ T].*)?"
    r"|(\w{3},? )?[A-Za-z]{3,9} +\d\d?,? (\d{4}|\d\d:\d\d).*|\w{3}, \d\d? \w{3} \d{4} .*": (
        ". If {text!r} is a date, give its pattern, as in schema={{{name!r}: '%d/%m/%y'}}"
    ),
    r"\d\d?:\d\d(:\d\d([.,]\d+)?)?( ?[AaPp][Mm])?": (
        ". If {text!r} is a time of day, pass schema={{{name!r}: 'time'}}"
    ),
    r"\d\d?:\d\d(:\d\d([.,]\d+)?)?(Z|[-+]\d\d(:\d\d)?)": (
        ", because no type holds a time of day with a zone, such as {text!r}. Pass "
        "schema={{{name!r}: str}} to confirm that"
    ),
    r"\([\d.,]+\)|[\d.,]+-|-?\d\d?(,\d\d)+,\d{3}(\.\d+)?|-?(0|[1-9]\d{0,17})([.,]\d+)?": (
        ", because its numbers, such as {text!r}, do not share a known number format"
    ),
}
"""Patterns of strings that resemble typed values, mapped to the end of their warning."""
_GROUPS = re.compile(r"\+?\d{3}([,. ]\d{3}){2,}|\d{3} \d{3}|\+\d+( \d{3})+|\d+[eE]\d+")
"""Matches numbers that could also be lists, telephone numbers or seat numbers."""
_TWO_NUMBERS = re.compile(r"\d+(,(\d+))?")
_LAST_ZERO = re.compile(r"\d+\.[1-9]0")
_MAINLY_DIGITS = re.compile(r"[^A-Za-z\d]*\d[^A-Za-z]*([A-Za-z]+[^A-Za-z]+)?[A-Za-z]*")
_MANY_DIGITS = r"[1-9]([.,]?\d){17}"
_NAME_IT = "Name its type in schema="


class AmbiguityChecker:
    """Checks a task's CSV blocks for ambiguous values that the type sample did not contain."""

    def __init__(
        self, file: str, delimiter: str, warn: Callable[[str], None], *, is_mark_declared: bool
    ) -> None:
        self._is_mark_declared = is_mark_declared
        self._file = file
        self._delimiter = delimiter
        self._warn = warn
        self._checks = Counter[str]()
        self._warned: set[str] = set()

    def add(self, column: Column, strings: pa.Array) -> None:
        if column.name in self._warned:
            return
        is_settled = self._is_mark_declared and column.spelling.mark
        warning = self._check(column, strings) if column.is_watched and not is_settled else ""
        warning = warning or (
            _warning_for_long_numbers(column, strings) if column.may_round else ""
        )
        if warning:
            self._warned.add(column.name)
            self._warn(warning)

    def _check(self, column: Column, strings: pa.Array) -> str:
        # A string column can contain numbers in any block. For other columns, the first block
        # reveals the format.
        is_text = column.spelling == TEXT
        checks_max = CHECKS_MAX if is_text else 1
        if self._checks[column.name] == checks_max or not _may_be_ambiguous(column, strings):
            return ""
        self._checks[column.name] += 1
        if is_text:
            strings = strings.drop_null()
            strings = strings[:: len(strings) // CHECKED_VALUES + 1]
        warning = warning_for_values(column, strings, self._delimiter)
        return warning or warning_for_file(column, strings, self._delimiter, self._file)


def _warning_for_long_numbers(column: Column, strings: pa.Array) -> str:
    """Return a warning if a float column has numbers that would be rounded, otherwise "".

    A cheap length check excludes nearly all values first.
    """
    lengths = compute.binary_length(strings)
    if (compute.max(lengths).as_py() or 0) <= FLOAT_LENGTH:
        return ""
    long = strings.filter(compute.greater(lengths, FLOAT_LENGTH))
    long = trim_values(long.filter(compute.match_substring_regex(long, _MANY_DIGITS)))
    return _warning_for_odd_value(column, _find_rounded(column, sample_values(long)))


def _may_be_ambiguous(column: Column, strings: pa.Array) -> bool:
    """Cheaply test whether a block's values justify a full check for ambiguous types."""
    if column.spelling != TEXT:
        return bool(INTEGER.read(strings)[1])
    values = strings.drop_null()
    is_enough = column.is_widened or len(values) >= WATCHED_MIN
    return is_enough and any(map(_MAINLY_DIGITS.fullmatch, sample_values(values)))


def warning_for_values(column: Column, strings: pa.Array, delimiter: str) -> str:
    """Return a warning if a column's values suggest a type other than the inferred type."""
    if column.declared is not None or column.spelling == ADDRESS:
        return ""
    if column.spelling == TEXT:
        return _warning_for_strings(column, trim_values(strings).drop_null())
    if column.spelling == INTEGER:
        return ""
    values = distinct_values(strings)
    if not len(values):
        return ""
    if pa.types.is_temporal(column.kind):
        years = compute.year(column.read(values)[0].cast(pa.date32(), False)).unique().to_pylist()
        odd = "" if any(year in YEARS or year in FAR_YEARS for year in years) else values[0].as_py()
    else:
        odd = _find_odd_number(column, values, delimiter)
    return _warning_for_odd_value(column, odd)


def _warning_for_odd_value(column: Column, odd: str) -> str:
    return odd and (
        f"the column {column.name!r} is read as {column.kind}, but {odd!r:.100} may be a list or "
        "a code, or have more digits than that type holds. Name its type in schema=, as in "
        f"schema={{{column.name!r}: str}}"
    )


def _find_odd_number(column: Column, values: pa.Array, delimiter: str) -> str:
    strings = [text for text in values.to_pylist() if not INTEGER.fits(text)]
    is_list_like = column.spelling.mark == COMMA and (
        is_list(values) or (delimiter != ";" and all(map(_TWO_NUMBERS.fullmatch, strings)))
    )
    if strings and (is_list_like or all(map(_GROUPS.fullmatch, strings))):
        return str(strings[0])
    # If 1.1 and 1.10 both occur, they are probably distinct versions or codes.
    known = set(strings)
    longer = [text for text in strings if _LAST_ZERO.fullmatch(text) and text[:-1] in known]
    if longer:
        return str(longer[0])
    return _find_rounded(column, strings)


def _find_rounded(column: Column, strings: Iterable[str]) -> str:
    digits = DIGITS[column.spelling.mark]
    long = (text for text in strings if len(text) > FLOAT_DIGITS and digits.fits(text))
    return next((text for text in long if is_rounded(digits.parse(text))), "")


def is_list(values: pa.Array) -> bool:
    """Return True if values like `2,3` and `4,10` look like lists instead of decimal numbers.

    Decimal numbers have either a fixed number of fractional digits or no trailing zeros.
    """
    if not all(map(_TWO_NUMBERS.fullmatch, sample_values(values))):
        return False
    matches = list(map(_TWO_NUMBERS.fullmatch, values.to_pylist()))
    fractions = [match[2] for match in matches if match and match[2]]
    has_zero = any(len(fraction) > 1 and fraction.endswith("0") for fraction in fractions)
    return all(matches) and has_zero and len(set(map(len, fractions))) > 1


def find_untyped_value(values: pa.Array) -> str:
    """Return an example value that prevents a column from being read as numbers or dates."""
    typed = _typed_formats(values)
    odd = next(
        (
            text
            for text in sample_values(values)
            if not any(spelling.fits(text) for spelling in typed)
        ),
        "",
    )
    if odd:
        return odd
    for usual in best_formats(typed, values)[:1]:
        for index in usual.read(values)[1][:1]:
            return str(values[index].as_py())
    return ""


def _typed_formats(values: pa.Array) -> Sequence[Spelling]:
    return [INTEGER] if CODES.fits_all(values) else _TYPED


def _warning_for_strings(column: Column, strings: pa.Array) -> str:
    name = column.name
    start = f"the column {name!r} is read as text"
    if is_list(strings):
        return (
            f"{start}, because it seems to have lists. For numbers, pass schema={ {name: COMMA} }"
        )
    for values in (strings, strings.unique()):
        for usual in best_formats(_typed_formats(values), values)[:1]:
            invalid = usual.read(values)[1]
            if 2 * len(invalid) < len(values):
                odd = values[invalid[0]].as_py() if invalid else column.cause
                cause = f"{odd!r:.100}" if odd else "values in other rows"
                return f"{start}, because of {cause}{_remedy(name, usual, odd)}"
    sample = list(sample_values(strings))
    for pattern, rest in _STRING_HINTS.items():
        alike = [text for text in sample if re.fullmatch(pattern, text)]
        if 2 * len(alike) > len(sample):
            may_be_codes = alike[0].isdigit() and CODES.fits_all(strings)
            code = find_untyped_value(strings) if may_be_codes else ""
            if code:
                return f"{start}, because of {code!r:.100}{_remedy(name, INTEGER, code)}"
            others = filterfalse(re.compile(pattern).fullmatch, strings.unique().to_pylist())
            end = "".join(
                f". Unlike most of its rows, some contain {odd!r:.100}" for odd in islice(others, 1)
            )
            return start + rest.format(name=name, text=alike[0]) + end
    return ""


def _remedy(name: str, usual: Spelling, odd: str) -> str:
    """Return advice for a column that is read as strings because of the value `odd`.

    Skipping bad records is suggested only if that value is really invalid.
    """
    confirm = f"Pass schema={{{name!r}: str}} to confirm that"
    if not pa.types.is_temporal(usual.kind) and DIGITS[usual.mark].fits(odd):
        return f", which may be a code. {confirm}, or name a numeric type"
    if usual in ISO[1:] and any(
        spelling.kind.tz == usual.kind.tz and spelling.fits(odd) for spelling in ISO[1:]
    ):
        return (
            f": no type has both nanoseconds and years before 1677 or after 2262. {confirm}; "
            "a cast in SQL then cuts it to microseconds"
        )
    advice = f". {_NAME_IT}; max_bad_records= can then set such rows aside"
    if odd and len(odd) <= MARKER_LENGTH and not any(map(str.isdigit, odd)):
        advice += f". If it stands for a missing value, pass null_values=[{odd!r}]"
    return advice


def is_typed(values: pa.Array) -> bool:
    """Return True if there are values, and all of them are numbers, dates or booleans."""
    return len(values) > 0 and any(spelling.fits_all(values) for spelling in _typed_formats(values))


def warning_for_quotes(name: str, strings: pa.Array) -> str:
    """Return a warning if numbers or dates are read as strings only because they are quoted."""
    values = distinct_values(strings)
    if not is_typed(values):
        return ""
    return (
        f"the column {name!r} is read as text, because its name and values such as "
        f"{values[0].as_py()!r:.100} have quotes, which is how `write` marks strings. Empty rows "
        f"of such a file are kept as rows. {_NAME_IT}, as in schema={{{name!r}: str}}"
    )


def warning_for_file(column: Column, strings: pa.Array, delimiter: str, file: str) -> str:
    """Return a warning if a column's values in one file fit two number or date formats.

    In that case, the format was taken from other columns or files.
    """
    spelling = column.spelling
    if spelling.mark:
        chosen = DIGITS[spelling.mark]
        alternatives = [DIGITS[COMMA if spelling.mark == POINT else POINT]]
    elif spelling in PATTERNS:
        swapped = spelling.name.translate(str.maketrans("dm", "md"))
        chosen = spelling
        alternatives = [pattern for pattern in PATTERNS if pattern.name == swapped]
    else:
        return ""
    values = distinct_values(strings)
    if not any(alternative.fits_all(values) for alternative in alternatives):
        return ""
    if (
        spelling.mark == POINT
        and delimiter not in DOUBTFUL_DELIMITERS
        and NO_COMMA.fits_all(values)
    ):
        return ""
    both = (text for text in values.to_pylist() if chosen.fits(text))
    odd = next((text for text in both if chosen.parse(text) != alternatives[0].parse(text)), "")
    name = spelling.mark or spelling.name
    return odd and (
        f"{file}: the column {column.name!r} can be read in two ways, as in {odd!r}. It is read "
        f"as {name}, like other columns, rows or files; pass schema={ {column.name: name} } to "
        "confirm that"
    )
