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
LABEL_WORDS_MAX = 5
"""A longer text is a sentence, and no label."""
SUMMANDS_MIN = 3
"""With fewer rows above it, a row without a label may equal their sum by chance."""
OUTWEIGHED_MIN = 50
"""A number that exceeds the sum of this many rows may be a sum that includes earlier rows too."""
ROUNDING = 0.005
"""The fraction by which a total may differ from the sum of the rounded values above it."""

Fields = Sequence[str]

_LABEL = re.compile(
    r"((grand|sub)[ -]?)?total[est]?|totaal|sum|summ[ae]|gesamt(summe|ergebnis)?|insgesamt"
    r"|celkem|toplam|yhteensä|összesen|итого|всего|[合总總総][計计]|합계"
)
_HINT = re.compile(rf"\b({_LABEL.pattern}|all|overall|razem)\b")
"""A label with such a word marks a total only if the numbers agree. pandas writes `All`."""
_STATISTIC = re.compile(r"average|avg|mean|median|count|rows|min(imum)?|max(imum)?")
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
    is_labelled = bool(_LABEL.fullmatch(label)) and position == _list_words(last)[0]
    if repeats and not (is_end and is_labelled):
        return ""
    is_total = _is_total if is_labelled else _has_sums
    if not is_total(last, label, group or above):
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
        if _is_note(row):
            continue
        labels = {position: _normalize(row[position]) for position in _list_words(row)}
        for position, label in labels.items():
            if not label or (len(label.split()) <= LABEL_WORDS_MAX and _HINT.search(label)):
                return notes, position, label
        if not labels:
            gaps = (position for position, text in enumerate(row) if not text.strip())
            return next(((notes, position, "") for position in gaps), None)
        if not any(map(_STATISTIC.fullmatch, labels.values())):
            return None
    return None


def _list_words(row: Fields) -> list[int]:
    """Return the positions of the fields that are neither empty nor numbers."""
    return [position for position, text in enumerate(row) if text.strip() and _parse(text) is None]


def _list_columns(row: Fields, group: Sequence[Fields]) -> list[list[str]]:
    return [[other[n] for other in group if n < len(other)] for n in range(len(row))]


def _list_numbers(row: Fields, group: Sequence[Fields]) -> list[tuple[float, list[float]]]:
    """Return each number in a row, with the numbers above it."""
    return [
        (number, [value for value in map(_parse, column) if value is not None])
        for text, column in zip(row, _list_columns(row, group), strict=True)
        if (number := _parse(text)) is not None
    ]


def _has_sums(row: Fields, label: str, group: Sequence[Fields]) -> bool:
    """Return True if the numbers alone show that a row without a clear label is a total."""
    for number, values in _list_numbers(row, group):
        summands = [value for value in values if value]
        if len(summands) < SUMMANDS_MIN - bool(label) or _is_row_number(number, values):
            continue
        is_larger = len(summands) >= OUTWEIGHED_MIN and number > sum(map(abs, summands))
        if is_larger or (number and math.isclose(number, sum(summands))):
            return True
    return False


def _is_total(row: Fields, label: str, group: Sequence[Fields]) -> bool:
    """Return True if the numbers in a row with a clear label may summarize those above it."""
    numbers = _list_numbers(row, group)
    if not numbers or label not in _NAMES:
        return any(character.isdigit() for text in row for character in text)
    numbers = [pair for pair in numbers if not _is_row_number(*pair)] or numbers
    if any(_summarizes(number, values) for number, values in numbers):
        return True
    pairs = zip(row, _list_columns(row, group), strict=True)
    if any(not text.strip() and all(map(str.strip, column)) for text, column in pairs):
        return True
    has_other_text = len(_list_words(row)) > 1
    return not (has_other_text or all(_is_ordinary(*pair) for pair in numbers))


def _is_row_number(number: float, values: Sequence[float]) -> bool:
    return [*values, number] == list(range(1, len(values) + 2))


def _summarizes(number: float, values: Sequence[float]) -> bool:
    """Return True for the sum of the values, or for their mean. A whole mean is likely chance."""
    if values and math.isclose(number, sum(values), rel_tol=ROUNDING):
        return True
    is_fraction = bool(values) and not number.is_integer()
    return is_fraction and math.isclose(number, sum(values) / len(values), rel_tol=ROUNDING)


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
