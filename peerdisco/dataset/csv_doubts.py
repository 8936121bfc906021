"""The warnings about a column of CSV that may have been meant otherwise than it is read.

Each function returns a warning, or an empty text.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable

import pyarrow as pa
from pyarrow import compute

from peerdisco.dataset.csv_columns import GUESSED, NO_COMMA, Column
from peerdisco.dataset.csv_spellings import (
    ADDRESS,
    COMMA,
    DIGITS,
    FLOAT_DIGITS,
    INTEGER,
    PATTERNS,
    POINT,
    TEXT,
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

_TYPED = tuple(one for one in GUESSED if one not in (ADDRESS, NO_COMMA))
_LOOKS = {
    r"-?[$€£¥] ?-?[\d.,]+|-?[\d.,]+ ?[$€£¥%]": ", because of the unit in {text!r}",
    r"(\d{1,4}([-/.])\w{1,3}\2\d\d(\d\d)?|\d\d? [A-Za-z]{3,9} \d{4})([ T].*)?"
    r"|(\w{3},? )?[A-Za-z]{3,9} +\d\d?,? (\d{4}|\d\d:\d\d).*|\w{3}, \d\d? \w{3} \d{4} .*": (
        ". If {text!r} is a date, give its pattern, as in schema={{{name!r}: '%d/%m/%y'}}"
    ),
    r"\d\d?:\d\d(:\d\d([.,]\d+)?)?( ?[AaPp][Mm]|Z|[-+]\d\d(:\d\d)?)?": (
        ". If {text!r} is a time of day, pass schema={{{name!r}: 'time'}}"
    ),
    r"\([\d.,]+\)|[\d.,]+-|-?\d\d?(,\d\d)+,\d{3}(\.\d+)?|-?(0|[1-9]\d{0,17})([.,]\d+)?": (
        ", because its numbers, such as {text!r}, have no spelling in common that is known"
    ),
}
"""What a column of text may look like, and the rest of its warning."""
_GROUPS = re.compile(r"\+?\d{3}([,. ]\d{3}){2,}|\d{3} \d{3}|\+\d+( \d{3})+|\d[eE]\d+")
"""Numbers that might as well be lists, telephones or seats."""
_TWO_NUMBERS = re.compile(r"\d+(,(\d+))?")
_LAST_ZERO = re.compile(r"\d+\.[1-9]0")
_MAINLY_DIGITS = re.compile(r"[^A-Za-z\d]*\d[^A-Za-z]*([A-Za-z]+[^A-Za-z]+)?[A-Za-z]*")
_ELSEWHERE = "values in other rows"


class Watch:
    """Warns of what the sample could not show, for the blocks that one task reads."""

    def __init__(self, file: str, delimiter: str, warn: Callable[[str], None]) -> None:
        self._file, self._delimiter, self._warn = file, delimiter, warn
        self._said: dict[str, str] = {}
        self._vain_looks = Counter[str]()
        self._settled: set[str] = set()

    def add(self, column: Column, texts: pa.Array) -> None:
        is_text = column.spelling == TEXT
        if column.name in self._settled or not _may_show_doubt(column, texts):
            return
        doubt = doubt_of_values(column, texts, self._delimiter)
        doubt = doubt or doubt_of_file(column, texts, self._delimiter, self._file)
        if doubt and self._said.get(column.name) != doubt:
            self._said[column.name] = doubt
            self._warn(doubt)
        self._vain_looks[column.name] += not doubt
        is_named = doubt and _ELSEWHERE not in doubt
        # Any block of text may have the odd value; the first of others shows their spelling.
        if not is_text or is_named or self._vain_looks[column.name] == LOOKS_MAX:
            self._settled.add(column.name)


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
        return _of_text(column.name, trimmed(texts).drop_null())
    if column.spelling == INTEGER or not len(values := distinct(texts)):
        return ""
    if pa.types.is_temporal(column.kind):
        years = compute.year(column.read(values)[0].cast(pa.date32(), False)).unique().to_pylist()
        odd = "" if any(one in YEARS or one in FAR_YEARS for one in years) else values[0].as_py()
    else:
        odd = _odd_number(column, values, delimiter)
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


def _of_text(name: str, texts: pa.Array) -> str:
    start = f"the column {name!r} is read as text"
    if is_list(texts):
        return (
            f"{start}, because it seems to have lists. For numbers, pass schema={ {name: COMMA} }"
        )
    for values in (texts, texts.unique()):
        for usual in commonest(_TYPED, values)[:1]:
            misfits = usual.read(values)[1]
            if 2 * len(misfits) < len(values):
                odd = f"{values[misfits[0]].as_py()!r:.100}" if misfits else _ELSEWHERE
                return (
                    f"{start}, because of {odd}. Name its type in schema=; max_bad_records= can "
                    "then set such rows aside"
                )
    some = list(probes(texts))
    for pattern, rest in _LOOKS.items():
        alike = [text for text in some if re.fullmatch(pattern, text)]
        if 2 * len(alike) > len(some):
            return start + rest.format(name=name, text=alike[0])
    return ""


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
