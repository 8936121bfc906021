"""Which spelling a column of CSV has: by the sample of its files, and by what tasks find later.

A guess never chooses between two readings of the same text: then it asks for `schema=`. What may
have been chosen wrongly is in `doubts.py`.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from itertools import accumulate

import pyarrow as pa
from pyarrow import compute, types

from peerdisco.dataset.sources.csv.columns import (
    CODES,
    EMPTY,
    GUESSED,
    NO_COMMA,
    NO_ROWS,
    ONLY_MISSING,
    SIGNS,
    Column,
)
from peerdisco.dataset.sources.csv.doubts import (
    cause_of_text,
    doubt_of_file,
    doubt_of_mark,
    doubt_of_values,
    is_list,
)
from peerdisco.dataset.sources.csv.spellings import (
    ADDRESS,
    BOOLEAN,
    CLOCK,
    COMMA,
    DIGITS,
    FLOATS,
    INTEGER,
    ISO,
    PATTERNS,
    POINT,
    TEXT,
    Misfits,
    Spelling,
    commonest,
    distinct,
    probes,
)
from peerdisco.dataset.tables.schemas import unified
from peerdisco.errors import BadQuery

SHOWN_MAX = 100
"""How much of a value is kept for messages."""
CAUSES_BYTES, CAUSES_TASKS = 300, 1000
"""How much of such values how many tasks report, since the findings of a job are limited."""

_WITH_POINT = {FLOATS[""]: FLOATS[POINT], DIGITS[""]: DIGITS[POINT]}
"""Where a point is usual, a first one is no reason to read all files again."""


@dataclass(frozen=True)
class Guess:
    """The columns of a source as its sample shows them. It names no file.

    Attributes:
        mark: POINT or COMMA, if the columns that show a decimal mark agree.
    """

    columns: tuple[Column, ...]
    delimiter: str
    mark: str = ""

    @property
    def schema(self) -> pa.Schema:
        return unified([pa.schema((c.name, c.kind) for c in self.columns)] if self.columns else [])

    @property
    def unseen(self) -> frozenset[str]:
        """The columns that are text only until a task finds a value in them."""
        return frozenset(one.name for one in self.columns if one.is_unseen)

    def revised(self, findings: Sequence[bytes]) -> pa.Schema:
        """The schema that follows from what all tasks have found. Raises BadQuery."""
        return self.widened(findings).schema

    def widened(self, findings: Sequence[bytes]) -> Guess:
        """The columns that follow from each task's `Survey.findings`. Raises BadQuery."""
        found = [json.loads(one) for one in findings]
        fits = [one["fitting"] for one in found if "fitting" in one]
        # The value that leaves the fewest spellings says the most.
        ranked = sorted((cause for one in found for cause in one.get("causes", ())), reverse=True)
        causes = {name: text for _, text, name in ranked}

        def widened(column: Column) -> Column:
            lists = [one[column.name] for one in fits if column.name in one]
            if not lists:
                return column
            fitting = [one for one in column.wider if all(one.name in names for names in lists)]
            cause = causes.get(column.name, "")
            # Only NA and the like fit every spelling, and such a column is text.
            has_values = len(fitting) < len(column.wider) or not column.is_unseen
            spelling = self.chosen(
                column.name, fitting if has_values else (), cause, column.declared
            )
            if spelling == TEXT and not column.is_unseen:  # both marks occur, and one is a misfit
                usual = POINT if self.has_usual_points else COMMA
                spelling = [one for one in column.wider if one.mark == usual][-1]
            return replace(
                column,
                spelling=spelling,
                is_watched=True,
                is_widened=True,
                may_round=column.declared is None and types.is_floating(spelling.kind),
                cause=cause,
            )

        return replace(self, columns=tuple(map(widened, self.columns)))

    def chosen(
        self,
        name: str,
        fitting: Sequence[Spelling],
        example: str,
        declared: pa.DataType | None = None,
    ) -> Spelling:
        """The spelling of a column among those that fit its values. Raises BadQuery."""
        first = next((one for one in fitting if one not in SIGNS), TEXT)
        if CODES in fitting and types.is_floating(first.kind):
            return TEXT
        if first.mark:
            readings = {one.mark: one for one in reversed(fitting) if one.mark}
            mark = self.mark or (POINT if self.has_usual_points and NO_COMMA in fitting else "")
            options = [mark] if mark in readings else sorted(readings)
        else:
            readings = {one.name: one for one in fitting if one in PATTERNS or one == first}
            options = list(readings) if first in PATTERNS else []
        if len(options) <= 1:
            found = readings[options[0]] if options else first
            return _WITH_POINT.get(found, found) if self.has_usual_points else found
        remedies = " or ".join(f"schema={ {name: _like(declared) + one} }" for one in options)
        shown = f", as in {example!r}" if example else ""
        raise BadQuery(f"the column {name!r} can be read in two ways{shown}: pass {remedies}")

    @property
    def has_usual_points(self) -> bool:
        """Whether nothing speaks against a decimal point, as semicolons between fields do."""
        return self.mark == POINT or (self.delimiter != ";" and not self.mark)


def _like(kind: pa.DataType | None) -> str:
    """What keeps exact numbers in `schema=`, where a spelling alone gives floats."""
    if kind is not None and types.is_decimal(kind):
        return f"decimal({kind.precision}, {kind.scale}) like "
    return "bigint like " if kind is not None and types.is_integer(kind) else ""


@dataclass(frozen=True)
class Sampled:
    """The first texts of a column, by file.

    Attributes:
        is_whole: Whether there are no further ones.
        is_text: Whether exact CSV says so.
        has_mark: Whether its quotes alone, in the header and below, make a file seem exact.
    """

    files: Sequence[tuple[str, pa.Array]]
    is_whole: bool = True
    is_text: bool = False
    has_mark: bool = False

    @cached_property
    def texts(self) -> pa.Array:
        return pa.chunked_array([one for _, one in self.files], pa.string()).combine_chunks()


def guessed(
    sample: Mapping[str, Sampled],
    delimiter: str,
    declared: Mapping[str, Column | pa.DataType],
    warn: Callable[[str], None],
) -> Guess:
    """The spelling of each column of a sample. Raises BadQuery if two would fit."""
    columns = {name: Column(name, TEXT) for name in sample}
    values = {
        name: distinct(one.texts)
        for name, one in sample.items()
        if name in declared or not one.is_text
        if declared.get(name) != TEXT.kind
    }
    fitting = {name: _fitting(one, delimiter) for name, one in values.items()}
    # One file has one decimal mark, so a column that shows it decides for those that do not.
    shown = [{one.mark for one in found} - {""} for found in fitting.values()]
    marks = {mark for one in shown if len(one) == 1 for mark in one}
    guess = Guess((), delimiter, marks.pop() if len(marks) == 1 else "")
    has_rows = any(len(one.texts) or not one.is_whole for one in sample.values())
    for name, texts in values.items():
        if isinstance(kind := declared.get(name), Column):
            columns[name] = kind
            continue
        if kind is not None:
            column = Column(name, _suiting(guess, name, kind, texts), kind)
        elif len(texts):
            column = Column(name, guess.chosen(name, fitting[name], _example(texts)))
        else:
            column = Column(name, _without_values(sample[name]) if has_rows else NO_ROWS)
        if doubt := next(filter(None, _doubts(guess, column, sample[name])), ""):
            warn(doubt)
        is_watched = not doubt and _is_open(column, sample[name])
        columns[name] = replace(
            column,
            is_watched=is_watched,
            may_round=not doubt and kind is None and types.is_floating(column.spelling.kind),
            keeps_type=_outgrows_wider(column, texts),
            cause=cause_of_text(texts)[:SHOWN_MAX]
            if is_watched and column.spelling == TEXT
            else "",
        )
    for name, one in sample.items():
        if one.has_mark and name not in declared and (doubt := doubt_of_mark(name, one.texts)):
            warn(doubt)
    return replace(guess, columns=tuple(columns.values()))


def _fitting(values: pa.Array, delimiter: str) -> list[Spelling]:
    if not len(values) or (delimiter != ";" and is_list(values)):
        return []
    for plain in (ADDRESS, INTEGER, BOOLEAN, *ISO):
        if plain.fits_all(values):
            return [plain]
    return [one for one in GUESSED if one.fits_all(values)]


def _outgrows_wider(column: Column, values: pa.Array) -> bool:
    """Whether a wider type would make bad rows of good ones, or `schema=` has named the type."""
    others = [one for one in column.wider if one.kind != column.spelling.kind and one not in SIGNS]
    is_held = column.declared is None and any(one.fits_all(values) for one in others)
    return not is_held


def _example(values: pa.Array) -> str:
    return next((text for text in probes(values) if not INTEGER.fits(text)), "")


def _without_values(sampled: Sampled) -> Spelling:
    if sampled.texts.null_count == len(sampled.texts):
        return EMPTY
    return TEXT if sampled.is_whole else ONLY_MISSING


def _suiting(guess: Guess, name: str, kind: pa.DataType, values: pa.Array) -> Spelling:
    """The spelling that suits a declared type and most values."""
    fitting: list[Spelling] = []
    if types.is_integer(kind) or types.is_floating(kind) or types.is_decimal(kind):
        fitting = commonest(DIGITS.values(), values) or [DIGITS[""]]
        fitting += [NO_COMMA] if NO_COMMA.fits_all(values) else []
    elif types.is_date(kind) or types.is_timestamp(kind):
        fitting = commonest((*ISO, *PATTERNS), values)
    elif types.is_time(kind):
        fitting = [CLOCK]
    return guess.chosen(name, fitting, _example(values), kind)


def _doubts(guess: Guess, column: Column, sampled: Sampled) -> Iterable[str]:
    yield doubt_of_values(column, sampled.texts, guess.delimiter)
    for file, texts in sampled.files:
        yield doubt_of_file(column, texts, guess.delimiter, file)


def _is_open(column: Column, sampled: Sampled) -> bool:
    """Whether later rows may raise a doubt: in any text, and in a file that has shown no marks."""
    if column.spelling.mark or column.spelling in PATTERNS:
        is_plain = (INTEGER.fits_all(distinct(texts)) for _, texts in sampled.files)
        return not sampled.is_whole and len(sampled.files) > 1 and any(is_plain)
    if column.spelling != TEXT or column.declared is not None:
        return False
    values = distinct(sampled.texts)
    return not (len(values) and CODES.fits_all(values))  # later ones need no leading zero


class Survey:
    """What the values that widen their columns have in common, among the rows of one task.

    Only those values count, and each by itself. So how rows are divided among tasks cannot matter.
    """

    def __init__(self) -> None:
        self._fitting: dict[str, Sequence[Spelling]] = {}
        self._causes: dict[str, str] = {}

    def __bool__(self) -> bool:
        return bool(self._fitting)

    def add(self, column: Column, texts: pa.Array, misfits: Misfits, *, is_text: bool) -> None:
        """Look at the texts that a column has refused; `is_text` if exact CSV says so."""
        if column.is_unseen and is_text:
            self._fitting[column.name] = ()
        elif misfits:
            values = distinct(texts.take(misfits))
            values = values if column.is_unseen else _widening(values, column.wider)
            if len(values) or column.is_unseen:
                fitting = self._fitting.get(column.name, column.wider)
                left = self._fitting[column.name] = [one for one in fitting if one.fits_all(values)]
                if len(left) < len(fitting) or column.name not in self._causes:
                    has_type = any(one not in SIGNS for one in left)
                    cause = _example(values) if has_type else cause_of_text(values)
                    self._causes[column.name] = cause[:SHOWN_MAX]

    def findings(self, task: int) -> Iterator[bytes]:
        """The spellings that fit, which most tasks have in common; and values for messages."""
        names = {name: [one.name for one in found] for name, found in self._fitting.items()}
        yield json.dumps({"fitting": names}, sort_keys=True).encode()
        causes = sorted(
            (len(names[name]), text, name) for name, text in self._causes.items() if text
        )
        sizes = accumulate(len(json.dumps(one)) for one in causes)
        kept = [one for one, size in zip(causes, sizes, strict=True) if size <= CAUSES_BYTES]
        if kept and task < CAUSES_TASKS:
            yield json.dumps({"causes": kept}).encode()


def _widening(values: pa.Array, spellings: Sequence[Spelling]) -> pa.Array:
    """The values that one of these spellings reads; codes and other misfits widen nothing."""
    values = values.filter(
        compute.invert(compute.match_substring_regex(values, f"^({CODES.plain})$"))
    )
    if any(one.fits_all(values) for one in (FLOATS[POINT], *ISO) if one in spellings):  # is fast
        return values
    wider = [one for one in spellings if one not in SIGNS]
    texts = (text for text in values.to_pylist() if not ADDRESS.fits(text))
    return pa.array([text for text in texts if any(one.fits(text) for one in wider)], "string")
