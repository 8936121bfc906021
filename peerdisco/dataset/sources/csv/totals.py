"""Recognizes a total in the last rows of a CSV file or a sheet, which would double every sum."""

from __future__ import annotations

import csv
import math
import re
from collections.abc import Sequence
from contextlib import suppress
from itertools import islice

TAIL_BYTES = 64 << 10
TAIL_ROWS = 1000
"""How much of a file's end is examined."""
NOTES_MAX = 5
"""The number of notes that may follow a total."""
SUMMANDS_MIN = 3
"""With fewer rows above it, a row without a clear label may equal their sum by chance."""
ROUNDING = 0.005
"""The fraction by which a total may differ from the sum of the rounded values above it."""

Fields = Sequence[str]

_LABEL = re.compile(
    r"((grand|sub)[ -]?)?total[es]?|totaal|sum|summ[ae]|gesamt(summe|ergebnis)?|итого|合[計计]"
)
_NAMES = ("total", "sum")
"""The labels that may also be ordinary values, such as the name of a company or a word."""
_NUMBER = re.compile(r"[$€£¥ ]*(-?)[$€£¥ ]*(\d[\d.,' ]*)[$€£¥% ]*")


def check_last_rows(file: str, rows: Sequence[Fields], *, is_end: bool = True) -> str:
    """Return an error message if rows end with a total, and otherwise "".

    Unless `is_end` is set, more rows may follow, so a label that occurs repeatedly does not count.
    """
    found = _find_candidate(rows)
    if found is None:
        return ""
    notes, position, label = found
    *above, last = rows[: len(rows) - notes]
    repeats = [
        n for n, row in enumerate(above) if "".join(map(_normalize, row[position:][:1])) == label
    ]
    group = above[repeats[-1] + 1 :] if repeats else above
    is_labelled = bool(_LABEL.fullmatch(label))
    if repeats and not (is_end and is_labelled):
        return ""
    if not _is_total(last, label, group or above):
        return ""
    return describe_footer(file, last, notes + 1, "a total")


def describe_footer(file: str, row: Fields, count: int, kind: str) -> str:
    """Return the error message for a row that begins the last `count` rows, and may be no data."""
    return (
        f"{file}: the row {','.join(row)!r:.60} at the end looks like {kind}. Pass footer={count} "
        "to skip it, or footer=0 to read it as data"
    )


def check_last_lines(file: str, text: str, delimiter: str, *, is_end: bool = True) -> str:
    """Like `check_last_rows`, for the end of a CSV text."""
    lines = text[-TAIL_BYTES:].splitlines()[len(text) > TAIL_BYTES :]
    rows = filter(_count_filled, (_split(line, delimiter) for line in reversed(lines)))
    last = list(islice(rows, NOTES_MAX + 1))
    if _find_candidate(last[::-1]) is None:  # Few files need more of their rows parsed.
        return ""
    return check_last_rows(file, [*last, *islice(rows, TAIL_ROWS)][::-1], is_end=is_end)


def _split(line: str, delimiter: str) -> Fields:
    """Return the fields of a line, or ordinary text if the line is a part of a longer row."""
    if line.count('"') % 2 == 0:
        with suppress(csv.Error):
            return next(csv.reader([line], delimiter=delimiter, skipinitialspace=True), [])
    return ["text", "text"]


def _find_candidate(rows: Sequence[Fields]) -> tuple[int, int, str] | None:
    """Find the last row above any notes, if it has no label or that of a total.

    Returns the number of notes, and the position and the text of the label.
    """
    for notes, row in enumerate(reversed(rows[-NOTES_MAX - 1 :])):
        if not _is_note(row):
            words = (n for n, text in enumerate(row) if text.strip() and _parse(text) is None)
            position = next(words, 0)
            label = _normalize(row[position])
            is_candidate = not label or _LABEL.fullmatch(label) or label.startswith("total ")
            return (notes, position, label) if is_candidate else None
    return None


def _is_total(row: Fields, label: str, group: Sequence[Fields]) -> bool:
    """Return True if the numbers in a row may summarize those in the rows above it."""
    columns = [[other[n] for other in group if n < len(other)] for n in range(len(row))]
    numbers = [
        (number, [value for value in map(_parse, column) if value is not None])
        for text, column in zip(row, columns, strict=True)
        if (number := _parse(text)) is not None
    ]
    if not _LABEL.fullmatch(label):  # Only the numbers can tell.
        summed = [(own, values) for own, values in numbers if own and len(values) >= SUMMANDS_MIN]
        exact = [math.isclose(own, sum(values)) for own, values in summed]
        return bool(exact) and all(exact)
    if not numbers or label not in _NAMES:
        return any(character.isdigit() for text in row for character in text)
    if any(_summarizes(number, values) for number, values in numbers):
        return True
    pairs = zip(row, columns, strict=True)
    if any(not text.strip() and all(map(str.strip, column)) for text, column in pairs):
        return True
    has_other_text = _count_filled(row) > len(numbers) + 1
    return not (has_other_text or all(_is_ordinary(*pair) for pair in numbers))


def _summarizes(number: float, values: Sequence[float]) -> bool:
    summaries = (sum(values), sum(values) / len(values)) if values else ()
    return any(math.isclose(number, summary, rel_tol=ROUNDING) for summary in summaries)


def _is_ordinary(number: float, values: Sequence[float]) -> bool:
    """Return True for a number that is too small for a sum, and no larger than such values are."""
    return 0 < number < sum(values) and min(values) >= 0 and number <= 2 * max(values)


def _normalize(label: str) -> str:
    return label.partition("(")[0].strip(" \t:*").lower()


def _is_note(row: Fields) -> bool:
    return _count_filled(row) == 1 and _parse("".join(row)) is None


def _count_filled(row: Fields) -> int:
    return sum(1 for text in row if text.strip())


def _parse(text: str) -> float | None:
    match = _NUMBER.fullmatch(text)
    if match is None:
        return None
    digits = re.sub("[' ]", "", match[2])
    has_decimal_comma = re.search(r",\d\d?$|\..*[.,]", digits)
    digits = digits.replace(".", "").replace(",", ".") if has_decimal_comma else digits
    try:
        return float(match[1] + digits.replace(",", ""))
    except ValueError:
        return None
