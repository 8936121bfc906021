"""Finds the CSV columns whose values can be read in more than one way.

Each `doubt_...` function describes a doubt and the option that settles it, or returns "".
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Sequence
from itertools import filterfalse, islice, permutations

import pyarrow as pa
from pyarrow import compute

from peerdisco.dataflow.errors import BadRow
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
    format_from_name,
    is_rounded,
    sample_values,
    trim_values,
)
from peerdisco.dataset.sources.doubts import describe_text_order
from peerdisco.dataset.sources.text_times import list_formats, sort_as_text

YEARS = range(1500, 2300)
FAR_YEARS = (1, 2999, 9999)
"""Plausible years, and placeholder years for "never" and "forever".

A date column that has none of these years may really contain identifiers.
"""
CHECKS_MAX = 4
"""The maximum number of blocks in which a task closely checks a string column."""
CHECKED_VALUES = 2000
"""The number of evenly spaced values to check in each block."""
PATTERN_VALUES = 200
"""The number of evenly spaced values on which a suggested date pattern is tested."""
FLOAT_LENGTH = 20
"""The length beyond which a number is checked for digits that a float would lose."""
MARKER_LENGTH = 20
"""The maximum length of a string that is suggested for `null_values=`."""

_TYPED = tuple(spelling for spelling in GUESSED if spelling not in (ADDRESS, *SIGNS))
_DATE = re.compile(
    r"(\d{1,4}([-/.])\w{1,3}\2\d\d(\d\d)?|\d\d? [A-Za-z]{3,9} \d{4})([ T].*)?"
    r"|(\w{3},? )?[A-Za-z]{3,9}\.? +\d\d?,? (\d{4}|\d\d:\d\d).*|\w{3}, \d\d? \w{3} \d{4} .*"
)
_STRING_HINTS = {
    r"-?[$€£¥] ?-?[\d.,]+|-?[\d.,]+ ?[$€£¥]": (
        ", because of the unit in {text!r}. For numbers, pass schema={{{name!r}: float}}"
    ),
    r"[-+]?[\d.,]+ ?%": (
        ", because of the unit in {text!r}. For numbers, convert it, as in rtrim(x, '%')::double"
    ),
    _DATE.pattern: ". If {text!r} is a date, give its pattern{patterns}",
    r"\d\d?:\d\d(:\d\d([.,]\d+)?)?( ?[AaPp][Mm])?": (
        ". If {text!r} is a time of day, pass schema={{{name!r}: 'time'}}"
    ),
    r"\d\d?:\d\d(:\d\d([.,]\d+)?)?(Z|[-+]\d\d(:\d\d)?)": (
        ", because no type holds a time of day with a zone, such as {text!r}"
    ),
    r"\([\d.,]+\)|[\d.,]+-|-?\d\d?(,\d\d)+,\d{3}(\.\d+)?|-?(0|[1-9]\d{0,17})([.,]\d+)?": (
        ", because its numbers, such as {text!r}, do not share a known number format"
    ),
}
"""Patterns of strings that resemble typed values, mapped to the end of their doubt."""
_DIRECTIVES = {
    r"(?<=:\d\d) ?[-+]\d\d:?\d\d\b|(?<=\d)Z$": "%z",
    r"\d\d?:\d\d:\d\d(?=.*[AP]M)": "%I:%M:%S",
    r"\d\d?:\d\d(?=.*[AP]M)": "%I:%M",
    r"\d\d?:\d\d:\d\d": "%H:%M:%S",
    r"\d\d?:\d\d": "%H:%M",
    r"(?<=%S)\.\d+": ".%f",
    r"(?<![a-z%])[AP]M\b|(?<=%[MS])[AP]M\b": "%p",
    r"\b(mon|tue|wed|thu|fri|sat|sun)\b": "%a",
    r"\b(jan|feb|mar|apr|may|jun|jul|aug|sep|oct|nov|dec)[a-z]*": "%b",
    r"\d{4}": "%Y",
}
"""The parts of a date whose `strptime` directive is clear, in the order in which they are found."""
_GROUPS = re.compile(r"\+?\d{3}([,. ]\d{3}){2,}|\d{3} \d{3}|\+\d+( \d{3})+|\d+[eE]\d+")
"""Matches numbers that could also be lists, telephone numbers or seat numbers."""
_TWO_NUMBERS = re.compile(r"\d+(,(\d+))?")
_VERSION = re.compile(r"(?P<major>\d+)(\.(?P<minor>0|[1-9]\d?))?")
_NAMES_A_VERSION = re.compile(r"version|release|(?<![a-z])(ver|rev)(?![a-z])", re.IGNORECASE)
_MAINLY_DIGITS = re.compile(r"[^A-Za-z\d]*\d[^A-Za-z]*([A-Za-z]+[^A-Za-z]+)?[A-Za-z]*")
_MANY_DIGITS = r"[1-9]([.,]?\d){17}"


class AmbiguityChecker:
    """Checks a task's CSV blocks for ambiguous values that the type sample did not contain.

    Args:
        ordered: The lowercase names of the columns whose order affects the query's result.
        is_start: Whether the blocks begin at the start of the file.
    """

    def __init__(
        self,
        file: str,
        delimiter: str,
        warn: Callable[[str], None],
        ordered: Collection[str],
        *,
        is_mark_declared: bool,
        is_start: bool,
    ) -> None:
        self._is_mark_declared = is_mark_declared
        self._is_start = is_start
        self._file = file
        self._delimiter = delimiter
        self._warn = warn
        self._ordered = ordered
        self._checks = Counter[str]()
        self._warned: set[str] = set()

    def add(self, column: Column, strings: pa.Array) -> None:
        """Check one column of a block, and raise BadRow if the result might be wrong."""
        is_settled = self._is_mark_declared and column.spelling.mark
        doubt = self._check(column, strings) if column.is_watched and not is_settled else ""
        if column.may_round and _NAMES_A_VERSION.search(column.name):
            doubt = doubt or doubt_numbers(column, strings, self._delimiter)
        if doubt:
            raise BadRow(f"{self._file}: {doubt}")
        is_checked = column.may_round and column.name not in self._warned
        if is_checked and (warning := _warning_for_long_numbers(column, strings)):
            self._warned.add(column.name)
            self._warn(warning)

    def _check(self, column: Column, strings: pa.Array) -> str:
        if column.spelling == TEXT:
            return self._check_text(column, strings)
        # The first block with more than plain integers reveals the format.
        if self._checks[column.name] or not INTEGER.read(strings)[1]:
            return ""
        self._checks[column.name] += 1
        doubt = doubt_numbers(column, strings, self._delimiter) if column.is_widened else ""
        return doubt or (doubt_format(column, strings, self._delimiter) if self._is_start else "")

    def _check_text(self, column: Column, strings: pa.Array) -> str:
        if column.name.lower() not in self._ordered or self._checks[column.name] == CHECKS_MAX:
            return ""
        values = strings.drop_null()
        values = values[:: len(values) // CHECKED_VALUES + 1]
        if not any(map(_MAINLY_DIGITS.fullmatch, sample_values(values.unique()))):
            return ""
        self._checks[column.name] += 1
        doubt = doubt_order(column, values)
        return doubt and describe_text_order(doubt)


def _warning_for_long_numbers(column: Column, strings: pa.Array) -> str:
    """Return a warning if a float column has numbers that would be rounded, otherwise "".

    A cheap length check excludes nearly all values first.
    """
    lengths = compute.binary_length(strings)
    if (compute.max(lengths).as_py() or 0) <= FLOAT_LENGTH:
        return ""
    long = strings.filter(compute.greater(lengths, FLOAT_LENGTH))
    long = trim_values(long.filter(compute.match_substring_regex(long, _MANY_DIGITS)))
    return warning_for_rounding(column, sample_values(long))


def warning_for_rounding(column: Column, strings: Iterable[str]) -> str:
    """Return a warning if one of the strings has more digits than a float holds, otherwise ""."""
    digits = DIGITS[column.spelling.mark]
    long = (text for text in strings if len(text) > FLOAT_DIGITS and digits.fits(text))
    odd = next((text for text in long if is_rounded(digits.parse(text))), "")
    return odd and (
        f"the column {column.name!r} is read as {column.kind}, but {odd!r:.100} has more digits "
        "than that type holds. To keep them, name a decimal type or str in schema="
    )


def doubt_numbers(column: Column, strings: pa.Array, delimiter: str) -> str:
    """Describe why the numbers or dates of a column may really be lists, versions or codes."""
    is_parsed = column.spelling != INTEGER and column.kind not in (pa.string(), pa.bool_())
    values = distinct_values(strings) if is_parsed and column.declared is None else strings[:0]
    if not len(values):
        return ""
    if pa.types.is_temporal(column.kind):
        dates = column.read(values)[0].drop_null().cast(pa.date32(), False)
        is_likely = (year in YEARS or year in FAR_YEARS for year in compute.year(dates).to_pylist())
        odd = values[0].as_py() if len(dates) and not any(is_likely) else ""
    else:
        odd = _find_odd_number(column, values, delimiter)
    typed = "timestamp" if pa.types.is_timestamp(column.kind) else "date"
    if not pa.types.is_temporal(column.kind):
        typed = column.spelling.mark or POINT
    return odd and (
        f"the column {column.name!r} has values such as {odd!r:.100}, which may be lists, versions "
        f"or codes. Pass schema={ {column.name: typed} } to convert them, or "
        f"schema={{{column.name!r}: str}} to keep the text"
    )


def _find_odd_number(column: Column, values: pa.Array, delimiter: str) -> str:
    strings = [text for text in values.to_pylist() if "." in text or not INTEGER.fits(text)]
    is_list_like = column.spelling.mark == COMMA and (
        is_list(values) or (delimiter != ";" and all(map(_TWO_NUMBERS.fullmatch, strings)))
    )
    if strings and (is_list_like or all(map(_GROUPS.fullmatch, strings))):
        return str(strings[0])
    return _find_version(column.name, strings) if all(map(_VERSION.fullmatch, strings)) else ""


def _find_version(name: str, strings: Sequence[str]) -> str:
    """Return a value like `3.10` that is probably a version, and would become another as a float.

    That is likely beside `3.9` or `3.1`, since a price has the same number of digits in every row.
    """
    known = set(strings)
    for text in strings:
        major, _, minor = text.partition(".")
        if len(minor) > 1 and minor.endswith("0"):
            digits = "123456789" if minor == "10" else minor[0]
            if _NAMES_A_VERSION.search(name) or any(
                f"{major}.{digit}" in known for digit in digits
            ):
                return text
    return ""


def is_list(values: pa.Array) -> bool:
    """Return True if values like `2,3` and `4,10` look like lists instead of decimal numbers.

    Decimal numbers have either a fixed number of fractional digits or no trailing zeros.
    """
    if not all(map(_TWO_NUMBERS.fullmatch, sample_values(values))):
        return False
    if not compute.any(compute.match_substring(values, ",")).as_py():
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


def doubt_order(column: Column, strings: pa.Array) -> str:
    """Describe why a string column seems to hold numbers or times, which have another order."""
    strings = trim_values(strings).drop_null()
    if not len(strings) or (not column.cause and _has_order_of_text(strings)):
        return ""
    reason = _explain_strings(column, strings)
    name = column.name
    return reason and (
        f"the column {name!r} is read as text{reason}. To order it as text, pass "
        f"schema={{{name!r}: str}}"
    )


def _has_order_of_text(strings: pa.Array) -> bool:
    """Return True for codes of one length, and for times in one ISO format and zone."""
    lengths = compute.min_max(compute.binary_length(strings))
    if lengths["min"] == lengths["max"] and CODES.fits_all(strings):
        return True
    is_time = sort_as_text(list_formats(sample_values(strings)))
    return is_time and sort_as_text(list_formats(strings.unique().to_pylist()))


def _explain_strings(column: Column, strings: pa.Array) -> str:
    name = column.name
    if is_list(strings):
        return f", because it seems to have lists. For numbers, pass schema={ {name: COMMA} }"
    distinct = strings.unique()
    for values in (strings, distinct):
        for usual in best_formats(_typed_formats(values), values)[:1]:
            invalid = usual.read(values)[1]
            if 2 * len(invalid) <= len(values) and usual.kind != pa.bool_():
                odd = values[invalid[0]].as_py() if invalid else column.cause
                cause = f"{odd!r:.100}" if odd else "its quotes, its cells or values in other rows"
                return f", because of {cause}{_remedy(usual, odd)}"
    for sample in (list(sample_values(strings)), list(sample_values(distinct))):
        for pattern, rest in _STRING_HINTS.items():
            alike = [text for text in sample if re.fullmatch(pattern, text)]
            if 2 * len(alike) > len(sample):
                may_be_codes = alike[0].isdigit() and CODES.fits_all(strings)
                code = find_untyped_value(strings) if may_be_codes else ""
                if code:
                    return f", because of {code!r:.100}{_remedy(INTEGER, code)}"
                others = filterfalse(re.compile(pattern).fullmatch, distinct.to_pylist())
                end = "".join(
                    f". Unlike most of its rows, some contain {odd!r:.100}"
                    for odd in islice(others, 1)
                )
                patterns = (
                    _suggest_patterns(name, alike[0], distinct) if _DATE.fullmatch(alike[0]) else ""
                )
                return rest.format(name=name, text=alike[0], patterns=patterns) + end
    return ""


def _suggest_patterns(name: str, example: str, values: pa.Array) -> str:
    """Return the end of the advice for a date column, with the patterns that fit it best."""
    template = example.replace("%", "%%")
    for pattern, directive in _DIRECTIVES.items():
        template = re.sub(pattern, directive, template, flags=re.IGNORECASE)
    known = template.replace("%b", "%m").replace("%Y", "%y")
    missing = [directive for directive in ("%d", "%m", "%y") if directive not in known]
    parts = re.split(r"\d+", template)
    spellings = []
    for order in permutations(missing) if len(parts) == len(missing) + 1 else ():
        is_usual = "%y" not in order or order[-1] == "%y" or order == ("%y", "%m", "%d")
        pattern = "".join(map("".join, zip(parts, (*order, ""), strict=True)))
        if is_usual and not re.match(r"%Y.%d", pattern):
            spellings.append(format_from_name(pattern))
    fitting = best_formats(filter(None, spellings), values[:: len(values) // PATTERN_VALUES + 1])
    options = [f"schema={ {name: spelling.name} }" for spelling in fitting[:2]]
    return f", as in {' or '.join(options)}" if options else " for strptime in schema="


def _remedy(usual: Spelling, odd: str) -> str:
    """Return advice for a column that is read as strings because of the value `odd`.

    Skipping bad records is suggested only if that value is really invalid.
    """
    if not odd:
        return ". Name its type in schema="
    if not pa.types.is_temporal(usual.kind) and DIGITS[usual.mark].fits(odd):
        return ", which may be a code. For numbers, name a numeric type in schema="
    if usual in ISO[1:] and any(
        spelling.kind.tz == usual.kind.tz and spelling.fits(odd) for spelling in ISO[1:]
    ):
        return (
            ": no type has both nanoseconds and years before 1677 or after 2262. A cast in SQL "
            "cuts it to microseconds"
        )
    advice = ". Name its type in schema=; max_bad_records= can then set such rows aside"
    if len(odd) <= MARKER_LENGTH and not any(map(str.isdigit, odd)):
        advice += f". If it stands for a missing value, pass null_values=[{odd!r}]"
    return advice


def doubt_format(column: Column, strings: pa.Array, delimiter: str) -> str:
    """Describe how a column's values in one file fit two number or date formats.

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
    option = {column.name: type_prefix(column.declared) + chosen.name}
    return odd and (
        f"the column {column.name!r} can be read in two ways, as in {odd!r}. Other columns or "
        f"files suggest {chosen.name}. If that is right, pass schema={option}"
        + (f", or thousands={chosen.name[1]!r} for all columns" if spelling.mark else "")
    )


def type_prefix(kind: pa.DataType | None) -> str:
    """Return the words that precede the example value in a suggested `schema=` entry."""
    if kind is not None and pa.types.is_decimal(kind):
        return f"decimal({kind.precision}, {kind.scale}) like "
    return "bigint like " if kind is not None and pa.types.is_integer(kind) else ""
