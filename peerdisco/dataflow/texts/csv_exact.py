"""Recognizes *exact CSV*, the CSV dialect that datasets write.

In this dialect, quoted values are always strings, and blank rows are records.

In other programs' files, quotes carry no meaning and blank rows are noise, so a reader must
recognize an exact file. Part files are recognized by their names. Other files have a mark: exactly
one name in the header is quoted although it needs no quotes. Other programs read such a header as
usual. The writer is in `writing/exact_csv.py`.
"""

import re
from collections.abc import Iterator, Sequence

_FIELD = re.compile(r'("(?:[^"]|"")*"|[^,"\r\n]*)(,|\r?\n|\Z)')
_NAME = re.compile(r'[^\W\d]([^,;\t|"\r\n]*[^,;|"\s])?')
"""Matches a column name that needs no quotes."""
_PLAINEST = (re.compile(r"[A-Za-z_][A-Za-z0-9_]*"), re.compile(r"\S+"), _NAME)
"""Patterns for the name to mark, best first. Some writers quote unusual names on their own."""


def is_marked(text: str) -> bool:
    """Return True if a CSV text's header marks the file as exact CSV.

    The mark is one particular column name that is quoted although it needs no quotes.
    """
    fields = list(fields_of(text))
    plain = [field[1:-1] if _has_needless_quotes(field) else field for field in fields]
    return mark_header(plain) == fields


def _has_needless_quotes(field: str) -> bool:
    return field.startswith('"') and _NAME.fullmatch(field[1:-1]) is not None


def mark_header(header: Sequence[str]) -> list[str] | None:
    """Quote one column name in a header, to mark the file as exact CSV.

    Returns the header's fields, or None if the header cannot be marked.
    """
    names = {place: name for place, name in enumerate(header) if _NAME.fullmatch(name)}
    kinds = ([place for place, name in names.items() if kind.fullmatch(name)] for kind in _PLAINEST)
    words: Sequence[int] = next(filter(None, kinds), [])
    fields = [f'"{name}"' if [place] == words[-1:] else name for place, name in enumerate(header)]
    # Writers that quote all names, or all but numbers, leave none that begins with a letter.
    return fields if words and any(name[:1].isalpha() for name in fields) else None


def fields_of(text: str) -> Iterator[str]:
    """Yield the fields of the first CSV row in a text, including their quotes."""
    start = 0
    while field := _FIELD.match(text, start):
        yield field[1]
        if field[2] != ",":
            return
        start = field.end()
