"""Exact CSV, as datasets write it: what is in quotes is text, and a blank row is a record.

Other writers mean nothing by quotes, and spreadsheets leave blank rows. So a reader must know such
a file: a part by its name, and any other by its header, in which only the last plain name has
needless quotes. Other programs read that header as they would without them.
Next: `writing/exact_csv.py`.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence

_FIELD = re.compile(r'("(?:[^"]|"")*"|[^,"\r\n]*)(,|\r?\n|\Z)')
_NAME = re.compile(r'[^\W\d]([^,;\t|"\r\n]*[^,;|"\s])?')
"""Needs no quotes."""
_PLAINEST = (re.compile(r"[A-Za-z_][A-Za-z0-9_]*"), re.compile(r"\S+"), _NAME)
"""Some writers quote just the names with other letters, or with blanks: these come last."""


def is_marked(text: str) -> bool:
    """Whether a text begins with the header of exact CSV."""
    fields = list(fields_of(text))
    plain = [one[1:-1] if _has_needless_quotes(one) else one for one in fields]
    return marked(plain) == fields


def marked_name(text: str) -> str:
    """The name that has the mark in the header of a text, if any."""
    return next(filter(_has_needless_quotes, fields_of(text)))[1:-1] if is_marked(text) else ""


def _has_needless_quotes(field: str) -> bool:
    return field.startswith('"') and _NAME.fullmatch(field[1:-1]) is not None


def marked(header: Sequence[str]) -> list[str] | None:
    """The written fields of a header, with the mark; None if its names cannot have one."""
    names = {place: one for place, one in enumerate(header) if _NAME.fullmatch(one)}
    kinds = ([place for place, one in names.items() if kind.fullmatch(one)] for kind in _PLAINEST)
    words: Sequence[int] = next(filter(None, kinds), [])
    fields = [f'"{one}"' if [place] == words[-1:] else one for place, one in enumerate(header)]
    # Writers that quote all names, or all but numbers, leave none that begins with a letter.
    return fields if words and any(one[:1].isalpha() for one in fields) else None


def fields_of(text: str) -> Iterator[str]:
    """The fields of the first row, with their quotes."""
    start = 0
    while field := _FIELD.match(text, start):
        yield field[1]
        if field[2] != ",":
            return
        start = field.end()
