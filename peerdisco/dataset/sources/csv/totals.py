"""Recognizes a total among the rows of a CSV file or a sheet, which would double every sum.

Within the sample, only arithmetic proves a total. Beyond it, only the last row's label is checked.
"""

from __future__ import annotations

import csv
import re
from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import cache, partial
from typing import Any

import numpy as np
import pyarrow as pa
from pyarrow import compute

from peerdisco.dataset.sources.csv.ambiguity import classify_values
from peerdisco.dataset.sources.csv.spellings import (
    COMMA,
    DIGITS,
    POINT,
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

Fields = Sequence[str]

_LABEL = (
    r"((grand|sub)[ -]?)?total[est]?|totaal|sum|summ[ae]|somme|suma|gesamt(summe|ergebnis)?"
    r"|insgesamt|celkem|toplam|yhteensä|összesen|итого|всего|[合总總総][計计]|합계"
)
_WORD = rf"(^|\PL)({_LABEL}|all|overall|razem|ergebnis|zwischensumme)(\PL|$)"
"""A label with such a word marks a total if the numbers agree. pandas writes `All`."""
_STATISTIC = r"average|avg|mean|median|count|rows|min(imum)?|max(imum)?"
_ALONE = r"^\s*({})[\s:*]*(\(.*)?$"
_NUMBER = re.compile(rf"[-{UNITS} ]*\d[\d.,' ]*[{UNITS} ]*")


def check_totals(file: str, texts: pa.Table, *, prefers_commas: bool, is_whole: bool) -> str:
    """Return an error message if one of the sampled rows of a file is a total, otherwise ""."""
    if len(texts) <= 1:
        return ""
    columns = [column.combine_chunks() for column in texts.columns]
    numbers_of = cache(partial(_parse_column, columns, prefers_commas))
    labels = _find_cells(columns, _WORD)
    is_labelled = labels.any(axis=0)
    candidates = np.zeros(len(texts), bool)
    if is_labelled.any():
        is_summary = _find_cells(columns, _ALONE.format(f"{_LABEL}|{_STATISTIC}")).any(axis=0)
        for numbers in map(numbers_of, range(len(columns))):
            # A name such as "All Saints" has such a word too, although its row is a summand.
            for is_summand in (~is_summary & ~is_labelled, ~is_summary):
                sums = np.nansum(numbers[is_summand]) - np.where(is_summand, numbers, 0)
                candidates |= is_labelled & (abs(numbers - sums) < ROUNDING * abs(sums))
    rows = np.flatnonzero(candidates)
    if is_whole and not len(rows):
        rows = _find_exact_sums(map(numbers_of, range(len(columns))), len(texts))
    if not len(rows):
        return ""
    row = int(rows[-1])
    gaps = (index for index in range(len(columns)) if np.isnan(numbers_of(index)[row]))
    filled_first = sorted(gaps, key=lambda index: not columns[index][row].is_valid)
    position = int(next(iter([*np.flatnonzero(labels[:, row]), *filled_first]), 0))
    is_dropped = _find_cells([columns[position]], rf"(^|\PL)({_LABEL})(\PL|$)")[0]
    is_dropped[rows] = True
    fields = [column[row].as_py() or "" for column in columns]
    advice = _advise_filter(texts.column_names[position], columns[position], is_dropped)
    is_last = is_whole and list(np.flatnonzero(is_dropped)) == [len(texts) - 1]
    return (
        f"{file}: the row {','.join(fields)!r:.60} is a total of the other rows. To keep it, pass "
        f"footer=0. To drop it and any subtotals, {advice}"
        + (". Pass footer=1 to skip just the last row" if is_last else "")
    )


def _find_cells(columns: Sequence[pa.Array], pattern: str) -> Any:
    """Return a matrix with one row for each column, which is True where a short text matches."""
    cells = pa.concat_arrays(columns).dictionary_encode()
    texts = cells.dictionary
    texts = compute.if_else(
        compute.greater(compute.utf8_length(texts), LABEL_LENGTH_MAX), "", texts
    )
    is_match = compute.match_substring_regex(texts, pattern, ignore_case=True).take(cells.indices)
    return is_match.fill_null(False).to_numpy(zero_copy_only=False).reshape(len(columns), -1)


def _parse_column(columns: Sequence[pa.Array], prefers_commas: bool, position: int) -> Any:
    """Return the numbers of a column as floats, with NaN in place of all other values."""
    texts = compute.utf8_trim(columns[position], f" {UNITS}")
    texts = compute.replace_substring_regex(texts, f"^-[{UNITS}]", "-")
    texts = compute.if_else(compute.match_substring_regex(texts, r"^\PL*\d$"), texts, None)
    marks = (COMMA, POINT) if prefers_commas else (POINT, COMMA)
    formats = best_formats([DIGITS[mark] for mark in marks], texts.drop_null().unique())
    digits = formats[0].read(texts)[0] if formats else pa.nulls(len(texts))
    return digits.cast(pa.float64()).to_numpy(zero_copy_only=False)


def _find_exact_sums(columns: Iterable[Any], count: int) -> Any:
    """Return the indexes of the rows in which each number is the sum of the rest of its column."""
    is_possible = np.ones(count, bool)
    is_proved = np.zeros(count, bool)
    for numbers in columns:
        sizes = abs(np.nan_to_num(numbers))
        is_sum = abs(2 * numbers - np.nansum(numbers)) <= FLOAT_ERROR * sizes
        is_possible &= is_sum | np.isnan(numbers)
        if not is_possible.any():
            break
        # Small numbers of both signs often add up to one of them, which then is not the largest.
        if np.count_nonzero(sizes) > SUMMANDS_MIN:
            is_proved |= is_sum & (sizes > np.partition(sizes, -2)[-2])
    return np.flatnonzero(is_possible & is_proved)


def _advise_filter(name: str, column: pa.Array, is_dropped: Any) -> str:
    """Return how to drop some rows by their values in one column."""
    dropped = column.filter(is_dropped)
    labels = dropped.drop_null().unique().to_pylist()
    shown = quoted(name)
    is_text = classify_values(distinct_values(column.filter(~is_dropped))) == "text"
    if labels and is_text:
        condition = f"{shown} not in ({', '.join(map(literal, labels))})"
        condition += f" or {shown} is null" if column.null_count and not dropped.null_count else ""
        return f"pass footer=0 and add .filter({_as_python(condition)})"
    options = f"footer=0, null_values={labels}" if labels else "footer=0"
    return f"pass {options} and add .filter({f'{shown} is not null'!r})"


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
