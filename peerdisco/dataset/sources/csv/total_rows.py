"""Recognizes a total among the rows of a CSV file or a sheet, which would double every sum.

Within the sample, only arithmetic proves a total. Beyond it, only the last row's label is checked.
"""

import csv
import re
from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import cache, partial
from itertools import product
from typing import Any

import numpy as np
import pyarrow as pa
from pyarrow import compute

from peerdisco.dataset.sources.csv.ambiguity import classify_values
from peerdisco.dataset.sources.csv.spellings import (
    DIGITS,
    UNITS,
    best_formats,
    distinct_values,
)
from peerdisco.dataset.sql.engine import literal, quoted

TAIL_BYTES = 64 << 10
TAIL_ROWS = 1000
"""How much of a file's end is examined."""
NOTES_MAX = 5
"""The number of notes that may follow the last row."""
LABEL_LENGTH_MAX = 60
"""A longer text is a sentence, and no label."""
SUMMANDS_MIN = 8
"""With fewer rows, a row without a total's label may equal their sum by chance."""
ROUNDING = 0.005
"""The fraction by which a total may differ from the sum of rounded values."""
FLOAT_ERROR = 1e-11
"""The fraction by which an exact total may differ from a sum of floats."""

type Fields = Sequence[str]

_LABEL = (
    r"((grand|sub)[ -]?)?total[est]?|totaal|sum|summ[ae]|somme|suma|gesamt(summe|ergebnis)?"
    r"|insgesamt|celkem|toplam|yhteensä|összesen|итого|всего|[合总總総][計计]|합계"
)
_WORD = rf"(^|\PL)({_LABEL}|all|overall|razem|ergebnis|zwischensumme)(\PL|$)"
"""A label with such a word marks a total if the numbers agree. pandas writes `All`."""
_STATISTIC = r"average|avg|mean|median|count|rows|min(imum)?|max(imum)?"
_ALONE = r"^\s*({})[\s:*]*(\(.*)?$"
_NUMBER = re.compile(rf"[-{UNITS} ]*\d[\d.,' ]*[{UNITS} ]*")


def check_totals(file: str, texts: pa.Table, *, is_whole: bool) -> str:
    """Return an error message if one of the sampled rows of a file is a total, otherwise ""."""
    if len(texts) <= 1:
        return ""
    columns = [column.combine_chunks() for column in texts.columns]
    readings_of = cache(lambda position: _parse_numbers(columns[position]))
    positions = range(len(columns))
    row, labels = _find_labelled_sum(columns, map(readings_of, positions))
    if row is None and is_whole:
        row = _find_exact_sum(map(readings_of, positions), len(texts))
    if row is None:
        return ""
    if not labels[:, row].any():
        gaps = (index for index in positions if np.isnan(readings_of(index)[0, row]))
        labels[min(gaps, key=lambda index: not columns[index][row].is_valid, default=0), row] = True
    fields = [column[row].as_py() or "" for column in columns]
    is_last = is_whole and list(np.flatnonzero(labels.any(axis=0))) == [len(texts) - 1]
    return (
        f"{file}: the row {','.join(fields)!r:.60} is a total of the other rows. To keep it, pass "
        f"footer=0. To drop it and any subtotals, {_advise_filter(texts, labels)}"
        + (". Pass footer=1 to skip just the last row" if is_last else "")
    )


def _find_labelled_sum(columns: Sequence[pa.Array], numbers: Iterable[Any]) -> tuple[Any, Any]:
    """Return the index of a labelled total, or None, and the labels of the rows to drop."""
    words = _find_cells(columns, _WORD)
    if words.any():
        clear = _find_cells(columns, _ALONE.format(f"{_LABEL}|all|{_STATISTIC}"))
        readings = (reading for readings in numbers for reading in readings)
        # A name such as "All Saints" has such a word too, although its row is a summand.
        for labels, values in product((clear, clear | words), readings):
            summands = np.where(labels.any(axis=0), 0, np.nan_to_num(values))
            sums = summands.sum() - summands
            is_total = words.any(axis=0) & (abs(values - sums) < ROUNDING * abs(sums))
            # The numbers 1, 2, 3 prove nothing, and neither do two similar values beside a name.
            is_total &= clear.any(axis=0) | (np.count_nonzero(summands) - (summands != 0) > 1)
            if is_total.any() and not np.array_equal(values, np.arange(1, len(values) + 1)):
                row = np.flatnonzero(is_total)[-1]
                return int(row), labels | (words & (np.arange(len(values)) == row))
    return None, np.zeros_like(words)


def _find_cells(columns: Sequence[pa.Array], pattern: str) -> Any:
    """Return a matrix with one row for each column, which is True where a short text matches."""
    cells = pa.concat_arrays(columns).dictionary_encode()
    texts = cells.dictionary
    texts = compute.if_else(
        compute.greater(compute.utf8_length(texts), LABEL_LENGTH_MAX), "", texts
    )
    is_match = compute.match_substring_regex(texts, pattern, ignore_case=True).take(cells.indices)
    return is_match.fill_null(False).to_numpy(zero_copy_only=False).reshape(len(columns), -1)


def _parse_numbers(column: pa.Array) -> Any:
    """Return one row of floats for each number format that fits, with NaN for other values."""
    texts = compute.utf8_trim(column, f" {UNITS}")
    texts = compute.replace_substring_regex(texts, f"^-[{UNITS}]", "-")
    texts = compute.if_else(compute.match_substring_regex(texts, r"^\PL*\d$"), texts, None)
    formats = best_formats(DIGITS.values(), texts.drop_null().unique())
    readings = [each.read(texts)[0] for each in formats[: 1 if DIGITS[""] in formats else None]]
    floats = (digits.cast(pa.float64()) for digits in readings or [pa.nulls(len(texts))])
    return np.array([values.to_numpy(zero_copy_only=False) for values in floats])


def _find_exact_sum(columns: Iterable[Any], count: int) -> int | None:
    """Return the index of a row in which each number is the sum of the rest of its column."""
    is_possible = np.ones(count, bool)
    is_proved = np.zeros(count, bool)
    for numbers in columns:
        sizes = abs(np.nan_to_num(numbers))
        is_sum = abs(2 * numbers - np.nansum(numbers, axis=1)[:, None]) <= FLOAT_ERROR * sizes
        is_possible &= (is_sum | np.isnan(numbers)).any(axis=0)
        if not is_possible.any():
            return None
        # Small numbers of both signs often add up to one of them, which then is not the largest.
        if np.count_nonzero(sizes[0]) > SUMMANDS_MIN:
            is_proved |= (is_sum & (sizes > np.sort(sizes)[:, -2:-1])).any(axis=0)
    return next(map(int, np.flatnonzero(is_possible & is_proved)), None)


def _advise_filter(texts: pa.Table, labels: Any) -> str:
    """Return how to drop the rows that have one of the cells which `labels` marks."""
    conditions = []
    nulls = []
    for position in np.flatnonzero(labels.any(axis=1)):
        column = texts[int(position)].combine_chunks()
        name = quoted(texts.column_names[position])
        values = column.filter(labels[position]).drop_null().unique().to_pylist()
        if values and classify_values(distinct_values(column.filter(~labels[position]))) == "text":
            condition = f"{name} not in ({', '.join(map(literal, values))})"
            conditions.append(
                f"({condition} or {name} is null)" if column.null_count else condition
            )
        else:  # The labels would leave a column of numbers undecided.
            nulls += values
            conditions.append(f"{name} is not null")
    option = f", null_values={nulls}" if nulls else ""
    return f"pass footer=0{option} and add .filter({_as_python(' and '.join(conditions))})"


def _as_python(condition: str) -> str:
    """Return a string literal for SQL with both kinds of quotes, avoiding backslashes."""
    return repr(condition) if re.search(r'"""|\\', condition) else f'""" {condition} """'


def check_last_rows(file: str, rows: Sequence[Fields]) -> str:
    """Return an error message if the last row above any notes has a total's label, otherwise "".

    A label that occurs repeatedly names a category.
    """
    for notes, row in enumerate(reversed(rows[-NOTES_MAX - 1 :])):
        label = next((text for text in row if text.strip() and not _NUMBER.fullmatch(text)), "")
        is_note = label and sum(1 for text in row if text.strip()) == 1
        if is_note or re.match(_ALONE.format(_STATISTIC), label, re.IGNORECASE):
            continue
        is_total = re.match(_ALONE.format(_LABEL), label, re.IGNORECASE)
        if is_total and sum(label in other for other in rows) == 1:
            advice = ". To drop subtotals too, pass footer=0 and add a filter on their labels"
            return describe_footer(file, row, notes + 1, "a total") + advice
        break
    return ""


def describe_footer(file: str, row: Fields, count: int, kind: str) -> str:
    """Return the error message for a row that begins the last `count` rows, and may be no data."""
    return (
        f"{file}: the row {','.join(row)!r:.60} at the end looks like {kind}. To keep it, pass "
        f"footer=0. Pass footer={count} to skip it"
    )


def check_last_lines(file: str, text: str, delimiter: str) -> str:
    """Like `check_last_rows`, for the end of a CSV text."""
    lines = text[-TAIL_BYTES:].splitlines()[len(text) > TAIL_BYTES :]
    lines = [line for line in lines[-TAIL_ROWS:] if line.strip(f' "{delimiter}')]
    split = partial(_split, delimiter)
    # Few files need more than their last rows parsed.
    is_suspect = check_last_rows(file, list(map(split, lines[-NOTES_MAX - 1 :])))
    return is_suspect and check_last_rows(file, list(map(split, lines)))


def _split(delimiter: str, line: str) -> Fields:
    """Return the fields of a line, or ordinary text if the line is a part of a longer row."""
    if line.count('"') % 2 == 0:
        with suppress(csv.Error):
            return next(csv.reader([line], delimiter=delimiter, skipinitialspace=True), [])
    return ["text", "text"]
