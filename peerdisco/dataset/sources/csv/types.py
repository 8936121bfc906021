"""CSV type inference: choosing each column's format from a sample, and widening it later.

For example, a column whose sample contains only `1` and `2` is read as integers. If a task then
finds `2.5`, it reports the formats that accept that value, and the stage runs again with floats.

Inference never chooses between two interpretations of the same value, such as `01/02/2026`. Such a
column is undecided, which stops the queries that need it. `ambiguity.py` has the rules for that.
"""

import json
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from itertools import accumulate

import pyarrow as pa
from pyarrow import compute, types

from peerdisco.dataflow.columns.json_types import JSON
from peerdisco.dataset.sources.csv.ambiguity import (
    MARKERS_MAX,
    classify_values,
    doubt_format,
    doubt_numbers,
    doubt_readings,
    doubt_text,
    find_cause,
    type_prefix,
)
from peerdisco.dataset.sources.csv.columns import (
    CODES,
    EMPTY,
    GUESSED,
    NO_COMMA,
    NO_ROWS,
    ONLY_MISSING,
    SIGNS,
    Column,
    find_unit,
)
from peerdisco.dataset.sources.csv.spellings import (
    ADDRESS,
    BOOLEAN,
    CLOCK,
    COMMA,
    DIGITS,
    DOUBTFUL_DELIMITERS,
    FLOATS,
    INTEGER,
    ISO,
    JSON_TEXT,
    MARKS_BY_THOUSANDS,
    PATTERNS,
    POINT,
    TEXT,
    TIME,
    InvalidIndexes,
    Spelling,
    best_formats,
    derive_patterns,
    distinct_values,
    sample_values,
)
from peerdisco.dataset.sources.doubts import Doubt, Doubts, describe_doubts
from peerdisco.dataset.tables.schemas import unify_schemas
from peerdisco.errors import BadQuery

SHOWN_MAX = 100
"""The maximum length of a value that is quoted in a message."""
CAUSES_BYTES = 300
CAUSES_TASKS = 1000
"""Limits on the example values for messages: bytes per task, and the number of reporting tasks."""

_WITH_POINT = {FLOATS[""]: FLOATS[POINT], DIGITS[""]: DIGITS[POINT]}
"""Formats that already allow a decimal point, so that the first point does not cause a rerun."""


@dataclass(frozen=True)
class Guess:
    """The column formats of a CSV source, as inferred from a sample.

    It contains no file names, so adding files does not invalidate cached tasks.

    Attributes:
        mark: POINT or COMMA, if all columns with a decimal separator use the same one.
        is_mark_declared: Whether `mark` comes from `thousands=`, so that no column may differ.
        doubts_total: Whether tasks must look for a total, since `read` has not seen every end.
    """

    columns: tuple[Column, ...]
    delimiter: str
    mark: str = ""
    is_mark_declared: bool = False
    doubts_total: bool = False

    @property
    def schema(self) -> pa.Schema:
        return unify_schemas(
            [pa.schema((column.name, column.kind) for column in self.columns)]
            if self.columns
            else []
        )

    @property
    def declared(self) -> frozenset[str]:
        """The columns whose types the user gave in `schema=`."""
        return frozenset(column.name for column in self.columns if column.declared is not None)

    @property
    def unseen(self) -> frozenset[str]:
        """The columns that had no sampled value, and are provisionally typed as strings."""
        return frozenset(column.name for column in self.columns if column.is_unseen)

    def with_types(self, kinds: Mapping[str, pa.DataType], valueless: Collection[str]) -> Guess:
        """Return the formats with other types for some columns.

        A column without sampled values still takes the type of any later values.
        """

        def retype(column: Column) -> Column:
            kind = kinds.get(column.name)
            if kind is None:
                return column
            if kind == TEXT.kind:
                return Column(column.name, TEXT)
            if column.name in valueless:
                return Column(column.name, replace(EMPTY, kind=kind))
            return Column(column.name, TEXT, kind)

        return replace(self, columns=tuple(map(retype, self.columns)))

    def revised(self, findings: Sequence[bytes]) -> pa.Schema:
        """Return the schema after applying the type updates that tasks have reported."""
        return self.widen(findings).schema

    def widen(self, findings: Sequence[bytes]) -> Guess:
        """Return the column formats after applying the type updates that tasks have reported.

        Raises BadQuery if the new values make a column's format ambiguous.
        """
        updates = [json.loads(finding) for finding in findings]
        fits = [update["fitting"] for update in updates if "fitting" in update]
        # The value that matches the fewest formats is the most informative example.
        ranked = sorted(
            (cause for update in updates for cause in update.get("causes", ())), reverse=True
        )
        causes = {name: text for _, text, name in ranked}

        def widen(column: Column) -> Column:
            lists = [fit[column.name] for fit in fits if column.name in fit]
            if not lists:
                return column
            fitting = [
                candidate
                for candidate in column.wider
                if all(candidate.name in names for names in lists)
            ]
            cause = causes.get(column.name, "")
            # Only markers such as "NA" match every format. Such a column contains strings.
            has_values = len(fitting) < len(column.wider) or not column.is_unseen
            spelling = self.choose_format(
                column.name, fitting if has_values else (), cause, column.declared
            )
            # Both decimal separators occur, so one of them is invalid.
            if spelling == TEXT and not column.is_unseen:
                usual = POINT if self.has_usual_points else COMMA
                spelling = [candidate for candidate in column.wider if candidate.mark == usual][-1]
            return replace(
                column,
                spelling=spelling,
                is_watched=True,
                is_widened=True,
                may_round=column.declared is None and types.is_floating(spelling.kind),
                cause=cause,
            )

        return replace(self, columns=tuple(map(widen, self.columns)))

    def choose_format(
        self,
        name: str,
        fitting: Sequence[Spelling],
        example: str,
        declared: pa.DataType | None = None,
        doubts: dict[str, Doubt] | None = None,
    ) -> Spelling:
        """Choose a column's format among those that match.

        If it is ambiguous, this adds to `doubts`, or raises BadQuery if that is None.
        """
        if self.is_mark_declared:
            fitting = [spelling for spelling in fitting if spelling.mark in ("", self.mark)]
        first = next((spelling for spelling in fitting if spelling not in SIGNS), TEXT)
        if CODES in fitting and types.is_floating(first.kind):
            return TEXT
        if first.mark:
            readings = {spelling.mark: spelling for spelling in reversed(fitting) if spelling.mark}
            mark = self.mark or (POINT if self.has_usual_points and NO_COMMA in fitting else "")
            options = [mark] if mark in readings else sorted(readings)
        else:
            readings = {
                spelling.name: spelling
                for spelling in fitting
                if spelling in PATTERNS or spelling == first
            }
            options = list(readings) if first in PATTERNS else []
        if len(options) <= 1:
            choice = readings[options[0]] if options else first
            return _WITH_POINT.get(choice, choice) if self.has_usual_points else choice
        doubt = doubt_readings(name, example, [type_prefix(declared) + each for each in options])
        if doubts is None:
            raise BadQuery(describe_doubts([doubt]))
        doubts[name.lower()] = doubt
        return readings[options[0]]

    @property
    def has_usual_points(self) -> bool:
        """Whether to assume that numbers use a decimal point instead of a decimal comma.

        A semicolon as the delimiter suggests a decimal comma.
        """
        return self.mark == POINT or (self.delimiter not in DOUBTFUL_DELIMITERS and not self.mark)


@dataclass(frozen=True)
class ColumnSample:
    """The sampled values of one CSV column.

    Attributes:
        files: The name of each file, and the strings sampled from it.
        is_whole: Whether the sample contains all values of the column.
        is_text: Whether quotes mark the column as strings, in a file that peerdisco wrote.
    """

    files: Sequence[tuple[str, pa.Array]]
    is_whole: bool = True
    is_text: bool = False

    @cached_property
    def texts(self) -> pa.Array:
        return pa.chunked_array(
            [strings for _, strings in self.files], pa.string()
        ).combine_chunks()

    @cached_property
    def values(self) -> pa.Array:
        return distinct_values(self.texts)


def infer_columns(
    sample: Mapping[str, ColumnSample],
    delimiter: str,
    declared: Mapping[str, Column | pa.DataType],
    thousands: str | None = None,
) -> tuple[Guess, Doubts]:
    """Infer the format of each CSV column from a sample, and return the doubts that remain."""
    columns = {name: Column(name, TEXT) for name in sample}
    values = {
        name: sampled.values
        for name, sampled in sample.items()
        if name in declared or not sampled.is_text
        if declared.get(name) != TEXT.kind
    }
    units = {name: find_unit(strings) for name, strings in values.items()}
    fitting = {name: _matching_formats(strings, units[name]) for name, strings in values.items()}
    # An unambiguous column suggests the decimal separator of the others.
    shown = [{spelling.mark for spelling in spellings} - {""} for spellings in fitting.values()]
    marks = {mark for column_marks in shown if len(column_marks) == 1 for mark in column_marks}
    guess = Guess((), delimiter, marks.pop() if len(marks) == 1 else "")
    if thousands:
        guess = Guess((), delimiter, MARKS_BY_THOUSANDS[thousands], is_mark_declared=True)
    has_rows = any(len(sampled.texts) or not sampled.is_whole for sampled in sample.values())
    doubts: dict[str, Doubt] = {}
    for name, strings in values.items():
        kind = declared.get(name)
        column = Column(name, TEXT, currency=units[name])
        if isinstance(kind, Column):
            columns[name] = replace(kind, currency=units[name] if kind.spelling.mark else "")
            continue
        if kind is not None:
            column = _declare_column(guess, replace(column, declared=kind), strings, doubts)
        elif len(strings):
            spelling = guess.choose_format(name, fitting[name], _example(strings), None, doubts)
            column = replace(column, spelling=spelling, currency=units[name] * (spelling != TEXT))
        else:
            column = Column(name, _without_values(sample[name]) if has_rows else NO_ROWS)
        if doubt := doubts.get(name.lower()) or _examine(guess, column, sample[name]):
            doubts[name.lower()] = doubt
            continue
        is_watched = _needs_later_checks(column, sample[name])
        columns[name] = replace(
            column,
            is_watched=is_watched,
            may_round=kind is None and types.is_floating(column.spelling.kind),
            keeps_type=_outgrows_wider(column, column.without_currency(strings)),
            cause=find_cause(strings)[:SHOWN_MAX] if is_watched and column.spelling == TEXT else "",
        )
    return replace(guess, columns=tuple(columns.values())), doubts


def _examine(guess: Guess, column: Column, sampled: ColumnSample) -> Doubt | None:
    """Return why a column is undecided in spite of the format that was chosen for it."""
    if column.spelling == ADDRESS or (guess.is_mark_declared and column.spelling.mark):
        return None
    if column.spelling == TEXT:
        return doubt_text(column.name, sampled.values) if column.declared is None else None
    for file, strings in sampled.files:
        if doubt := doubt_format(column, column.without_currency(strings), guess.delimiter):
            return replace(doubt, reason=f"in {file} {doubt.reason}")
    return doubt_numbers(column, sampled.values, guess.delimiter)


def _matching_formats(values: pa.Array, unit: str) -> list[Spelling]:
    if not len(values):
        return []
    if unit:
        numbers = Column("", TEXT, currency=unit).without_currency(values)
        candidates = (INTEGER, *Column("", INTEGER).wider)
        return [spelling for spelling in candidates if spelling.fits_all(numbers)]
    for plain in (ADDRESS, INTEGER, BOOLEAN, *ISO, TIME):
        if plain.fits_all(values):
            return [plain]
    fitting = [spelling for spelling in GUESSED if spelling.fits_all(values)]
    if set(fitting) <= set(SIGNS) and classify_values(values) == "time":
        derived = [each for each in derive_patterns(values[0].as_py()) if each.fits_all(values)]
        # Two digits of a year do not tell the century.
        return derived if len(derived) == 1 and "%Y" in derived[0].name else []
    return fitting


def _outgrows_wider(column: Column, values: pa.Array) -> bool:
    """Return True if a column cannot be widened to another type.

    That is the case if the user declared the type, or if no wider type can hold all of `values`.
    """
    others = [
        spelling
        for spelling in column.wider
        if spelling.kind != column.spelling.kind and spelling not in SIGNS
    ]
    is_held = column.declared is None and any(other.fits_all(values) for other in others)
    return not is_held


def _example(values: pa.Array) -> str:
    return next((text for text in sample_values(values) if not INTEGER.fits(text)), "")


def _without_values(sampled: ColumnSample) -> Spelling:
    if sampled.texts.null_count == len(sampled.texts):
        return EMPTY
    return TEXT if sampled.is_whole else ONLY_MISSING


def _declare_column(
    guess: Guess, column: Column, values: pa.Array, doubts: dict[str, Doubt]
) -> Column:
    """Return a column of a declared type, with the format that parses the most values."""
    kind = column.kind
    fitting: list[Spelling] = []
    if types.is_integer(kind) or types.is_floating(kind) or types.is_decimal(kind):
        numbers = distinct_values(column.without_currency(values))
        marks = ("", guess.mark) if guess.is_mark_declared else DIGITS
        fitting = best_formats([DIGITS[mark] for mark in marks], numbers) or [DIGITS[""]]
        fitting += [NO_COMMA] if NO_COMMA.fits_all(numbers) else []
    else:
        column = replace(column, currency="")
    if types.is_date(kind) or types.is_timestamp(kind):
        # These formats would hide a time's own zone from the conversion to a type without one.
        formats = ISO if getattr(kind, "tz", None) else ISO[:3]
        fitting = best_formats((*formats, *PATTERNS), values)
    elif types.is_time(kind):
        fitting = [CLOCK]
    elif kind == JSON:
        fitting = [JSON_TEXT]
    spelling = guess.choose_format(column.name, fitting, _example(values), kind, doubts)
    return replace(column, spelling=spelling)


def _needs_later_checks(column: Column, sampled: ColumnSample) -> bool:
    """Return True if the rows after the sample could easily make a column undecided.

    This applies to a few strings, which may be markers such as `-`, and to formats that some
    file's sample did not confirm.
    """
    if sampled.is_whole:
        return False
    if column.spelling.mark or column.spelling in PATTERNS:
        is_plain = (INTEGER.fits_all(distinct_values(strings)) for _, strings in sampled.files)
        return len(sampled.files) > 1 and any(is_plain)
    return (
        column.spelling == TEXT and column.declared is None and len(sampled.values) <= MARKERS_MAX
    )


class TypeInference:
    """Collects the wider formats that fit the CSV values that one task could not parse.

    Each value is judged on its own, so the result does not depend on how rows are divided among
    tasks.
    """

    def __init__(self) -> None:
        self._fitting: dict[str, Sequence[Spelling]] = {}
        self._causes: dict[str, str] = {}

    def __bool__(self) -> bool:
        return bool(self._fitting)

    def add(
        self, column: Column, strings: pa.Array, invalid: InvalidIndexes, *, is_text: bool
    ) -> None:
        """Narrow a column's candidate formats, using the values that failed to parse.

        `is_text` means that quotes mark the column as strings, in a file that peerdisco wrote.
        """
        if column.is_unseen and is_text:
            self._fitting[column.name] = ()
        elif invalid:
            values = distinct_values(strings.take(invalid))
            values = values if column.is_unseen else _values_that_widen(values, column.wider)
            if len(values) or column.is_unseen:
                fitting = self._fitting.get(column.name, column.wider)
                remaining = [spelling for spelling in fitting if spelling.fits_all(values)]
                self._fitting[column.name] = remaining
                if len(remaining) < len(fitting) or column.name not in self._causes:
                    has_type = any(spelling not in SIGNS for spelling in remaining)
                    cause = _example(values) if has_type else find_cause(values)
                    self._causes[column.name] = cause[:SHOWN_MAX]

    def findings(self, task: int) -> Iterator[bytes]:
        """Yield this task's schema updates as JSON: the matching formats, then example values.

        They are separate updates because most tasks report the same formats.
        """
        names = {
            name: [spelling.name for spelling in spellings]
            for name, spellings in self._fitting.items()
        }
        yield json.dumps({"fitting": names}, sort_keys=True).encode()
        causes = sorted(
            (len(names[name]), text, name) for name, text in self._causes.items() if text
        )
        sizes = accumulate(len(json.dumps(cause)) for cause in causes)
        kept = [cause for cause, size in zip(causes, sizes, strict=True) if size <= CAUSES_BYTES]
        if kept and task < CAUSES_TASKS:
            yield json.dumps({"causes": kept}).encode()


def _values_that_widen(values: pa.Array, spellings: Sequence[Spelling]) -> pa.Array:
    """Return the values that justify widening a column's type.

    These are the values that a wider format can parse, except for codes and IP addresses.
    """
    values = values.filter(
        compute.invert(compute.match_substring_regex(values, f"^({CODES.plain})$"))
    )
    # A fast path for the common formats.
    if any(
        spelling.fits_all(values) for spelling in (FLOATS[POINT], *ISO) if spelling in spellings
    ):
        return values
    wider = [spelling for spelling in spellings if spelling not in SIGNS]
    strings = (text for text in values.to_pylist() if not ADDRESS.fits(text))
    return pa.array(
        [text for text in strings if any(spelling.fits(text) for spelling in wider)], "string"
    )
