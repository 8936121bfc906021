"""The warnings about a column of CSV that may have been meant otherwise than it is read.

Each function returns a warning, or an empty text.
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
    FLOAT_DIGITS,
    INTEGER,
    ISO,
    PATTERNS,
    POINT,
    TEXT,
    Spelling,
    commonest,
    distinct,
    is_rounded,
    probes,
    trimmed,
)

YEARS = range(1500, 2300)
FAR_YEARS = (1, 2999, 9999)
"""A column with other years alone may have codes. The far ones stand for never and for ever."""
WATCHED_MIN = 10
"""Fewer values in a block of text say nothing against its sample."""
LOOKS_MAX = 4
"""In how many blocks a task looks closely at a column of text without finding a doubt."""
LOOK_VALUES = 2000
"""At how many values of such a block, from all over."""
FLOAT_LENGTH = 20
"""Few floats are printed with more characters."""

_TYPED = tuple(one for one in GUESSED if one not in (ADDRESS, *SIGNS))
_LOOKS = {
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
        ", because its numbers, such as {text!r}, have no spelling in common that is known"
    ),
}
"""What a column of text may look like, and the rest of its warning."""
_GROUPS = re.compile(r"\+?\d{3}([,. ]\d{3}){2,}|\d{3} \d{3}|\+\d+( \d{3})+|\d+[eE]\d+")
"""Numbers that might as well be lists, telephones or seats."""
_TWO_NUMBERS = re.compile(r"\d+(,(\d+))?")
_LAST_ZERO = re.compile(r"\d+\.[1-9]0")
_MAINLY_DIGITS = re.compile(r"[^A-Za-z\d]*\d[^A-Za-z]*([A-Za-z]+[^A-Za-z]+)?[A-Za-z]*")
_MANY_DIGITS = r"[1-9]([.,]?\d){17}"
_NAME_IT = "Name its type in schema="


class Watch:
    """Warns of what the sample could not show, for the blocks that one task reads."""

    def __init__(self, file: str, delimiter: str, warn: Callable[[str], None]) -> None:
        self._file, self._delimiter, self._warn = file, delimiter, warn
        self._looks = Counter[str]()
        self._doubted: set[str] = set()

    def add(self, column: Column, texts: pa.Array) -> None:
        if column.name in self._doubted:
            return
        doubt = self._look(column, texts) if column.is_watched else ""
        if doubt := doubt or (_of_long_numbers(column, texts) if column.may_round else ""):
            self._doubted.add(column.name)
            self._warn(doubt)

    def _look(self, column: Column, texts: pa.Array) -> str:
        # Any block of text may be the one with numbers; the first of others shows their spelling.
        is_text = column.spelling == TEXT
        looks_max = LOOKS_MAX if is_text else 1
        if self._looks[column.name] == looks_max or not _may_show_doubt(column, texts):
            return ""
        self._looks[column.name] += 1
        if is_text:
            texts = texts.drop_null()
            texts = texts[:: len(texts) // LOOK_VALUES + 1]
        doubt = doubt_of_values(column, texts, self._delimiter)
        return doubt or doubt_of_file(column, texts, self._delimiter, self._file)


def _of_long_numbers(column: Column, texts: pa.Array) -> str:
    """Lengths rule out nearly all floats, at almost no cost."""
    lengths = compute.binary_length(texts)
    if (compute.max(lengths).as_py() or 0) <= FLOAT_LENGTH:
        return ""
    long = texts.filter(compute.greater(lengths, FLOAT_LENGTH))
    long = trimmed(long.filter(compute.match_substring_regex(long, _MANY_DIGITS)))
    return _of_odd_value(column, _rounded(column, probes(long)))


def _may_show_doubt(column: Column, texts: pa.Array) -> bool:
    """A quick look, since most columns of text are watched in every block."""
    if column.spelling != TEXT:
        return bool(INTEGER.read(texts)[1])
    values = texts.drop_null()
    is_enough = column.is_widened or len(values) >= WATCHED_MIN
    return is_enough and any(map(_MAINLY_DIGITS.fullmatch, probes(values)))


def doubt_of_values(column: Column, texts: pa.Array, delimiter: str) -> str:
    """Whether a column's guessed type is not what its texts suggest."""
    if column.declared is not None or column.spelling == ADDRESS:
        return ""
    if column.spelling == TEXT:
        return _of_text(column, trimmed(texts).drop_null())
    if column.spelling == INTEGER or not len(values := distinct(texts)):
        return ""
    if pa.types.is_temporal(column.kind):
        years = compute.year(column.read(values)[0].cast(pa.date32(), False)).unique().to_pylist()
        odd = "" if any(one in YEARS or one in FAR_YEARS for one in years) else values[0].as_py()
    else:
        odd = _odd_number(column, values, delimiter)
    return _of_odd_value(column, odd)


def _of_odd_value(column: Column, odd: str) -> str:
    return odd and (
        f"the column {column.name!r} is read as {column.kind}, but {odd!r:.100} may be a list or a "
        f"code, or have more digits than that holds. Name its type in schema=, as in "
        f"schema={{{column.name!r}: str}}"
    )


def _odd_number(column: Column, values: pa.Array, delimiter: str) -> str:
    texts = [text for text in values.to_pylist() if not INTEGER.fits(text)]
    is_list_like = column.spelling.mark == COMMA and (
        is_list(values) or (delimiter != ";" and all(map(_TWO_NUMBERS.fullmatch, texts)))
    )
    if texts and (is_list_like or all(map(_GROUPS.fullmatch, texts))):
        return str(texts[0])
    # As versions and codes, 1.1 and 1.10 are two.
    known = set(texts)
    if longer := [text for text in texts if _LAST_ZERO.fullmatch(text) and text[:-1] in known]:
        return str(longer[0])
    return _rounded(column, texts)


def _rounded(column: Column, texts: Iterable[str]) -> str:
    digits = DIGITS[column.spelling.mark]
    long = (text for text in texts if len(text) > FLOAT_DIGITS and digits.fits(text))
    return next((text for text in long if is_rounded(digits.parse(text))), "")


def is_list(values: pa.Array) -> bool:
    """Whether texts are like `2,3` and `4,10`; decimals have one length, or no last zero."""
    if not all(map(_TWO_NUMBERS.fullmatch, probes(values))):
        return False
    found = list(map(_TWO_NUMBERS.fullmatch, values.to_pylist()))
    ends = [one[2] for one in found if one and one[2]]
    has_zero = any(len(end) > 1 and end.endswith("0") for end in ends)
    return all(found) and has_zero and len(set(map(len, ends))) > 1


def cause_of_text(values: pa.Array) -> str:
    """A value that is no number or time, or else not of the kind of most."""
    typed = _typed(values)
    if odd := next((text for text in probes(values) if not any(t.fits(text) for t in typed)), ""):
        return odd
    for usual in commonest(typed, values)[:1]:
        for place in usual.read(values)[1][:1]:
            return str(values[place].as_py())
    return ""


def _typed(values: pa.Array) -> Sequence[Spelling]:
    return [INTEGER] if CODES.fits_all(values) else _TYPED


def _of_text(column: Column, texts: pa.Array) -> str:
    name = column.name
    start = f"the column {name!r} is read as text"
    if is_list(texts):
        return (
            f"{start}, because it seems to have lists. For numbers, pass schema={ {name: COMMA} }"
        )
    for values in (texts, texts.unique()):
        for usual in commonest(_typed(values), values)[:1]:
            misfits = usual.read(values)[1]
            if 2 * len(misfits) < len(values):
                odd = values[misfits[0]].as_py() if misfits else column.cause
                cause = f"{odd!r:.100}" if odd else "values in other rows"
                return f"{start}, because of {cause}{_remedy(name, usual, odd)}"
    some = list(probes(texts))
    for pattern, rest in _LOOKS.items():
        alike = [text for text in some if re.fullmatch(pattern, text)]
        if 2 * len(alike) > len(some):
            if alike[0].isdigit() and CODES.fits_all(texts) and (code := cause_of_text(texts)):
                return f"{start}, because of {code!r:.100}{_remedy(name, INTEGER, code)}"
            others = filterfalse(re.compile(pattern).fullmatch, texts.unique().to_pylist())
            end = "".join(f". Unlike most, it also has {odd!r:.100}" for odd in islice(others, 1))
            return start + rest.format(name=name, text=alike[0]) + end
    return ""


def _remedy(name: str, usual: Spelling, odd: str) -> str:
    """Rows are to be set aside only for a value that is wrong."""
    confirm = f"Pass schema={{{name!r}: str}} to confirm that"
    if not pa.types.is_temporal(usual.kind) and DIGITS[usual.mark].fits(odd):
        return f", which may be a code. {confirm}, or name a type of numbers"
    if usual in ISO[1:] and any(one.kind.tz == usual.kind.tz and one.fits(odd) for one in ISO[1:]):
        return (
            f": no type has both nanoseconds and years before 1677 or after 2262. {confirm}; "
            "a cast in SQL then cuts it to microseconds"
        )
    return f". {_NAME_IT}; max_bad_records= can then set such rows aside"


def doubt_of_mark(name: str, texts: pa.Array) -> str:
    """Whether a column that seems to be exact text may be another program's numbers or times."""
    values = distinct(texts)
    if not len(values) or not any(one.fits_all(values) for one in _typed(values)):
        return ""
    return (
        f"the column {name!r} is read as text, because its name and values such as "
        f"{values[0].as_py()!r:.100} have quotes, which is how `write` marks texts; empty rows of "
        f"such a file count, too. {_NAME_IT}, as in schema={{{name!r}: str}}"
    )


def doubt_of_file(column: Column, texts: pa.Array, delimiter: str, file: str) -> str:
    """Whether the spelling of a file's values is known only from other columns or files."""
    spelling = column.spelling
    if spelling.mark:
        own, rivals = DIGITS[spelling.mark], [DIGITS[COMMA if spelling.mark == POINT else POINT]]
    elif spelling in PATTERNS:
        swapped = spelling.name.translate(str.maketrans("dm", "md"))
        own, rivals = spelling, [one for one in PATTERNS if one.name == swapped]
    else:
        return ""
    values = distinct(texts)
    if not any(rival.fits_all(values) for rival in rivals):
        return ""
    if spelling.mark == POINT and delimiter != ";" and NO_COMMA.fits_all(values):
        return ""
    both = (text for text in values.to_pylist() if own.fits(text))
    odd = next((text for text in both if own.parse(text) != rivals[0].parse(text)), "")
    name = spelling.mark or spelling.name
    return odd and (
        f"{file}: the column {column.name!r} can be read in two ways, as in {odd!r}. It is read "
        f"as {name}, like other columns, rows or files; pass schema={ {column.name: name} } to "
        "confirm that"
    )
