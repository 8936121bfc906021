"""The steps of a query that are SQL: the columns that each needs, and its statement.

A step is a value that knows nothing of its inputs. Next: `nodes.py`, which joins steps to a plan;
`join_step.py`, `reshaping.py` and `python_steps.py` have the others.
"""

from __future__ import annotations

import enum
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import chain

import pyarrow as pa
from duckdb.sqltypes import DuckDBPyType

from peerdisco.dataset.sql.engine import Engine, quoted
from peerdisco.dataset.sql.expressions import ORDER, Division, Expression, Use, column
from peerdisco.dataset.tables.schemas import (
    FILLER,
    HIDDEN,
    Wanted,
    field_of,
    lowered,
)

FIRST, SECOND = INPUTS = "\0first", "\0second"
"""Where a statement reads its inputs. No SQL and no name contains these."""
LEFT, RIGHT = ALIASES = '"left side"', '"right side"'
KEY = "peerdisco: key"
"""A column of bytes that sort and compare as a row's keys do."""
DRAWN = "peerdisco: drawn"
"""The column of a random term of an order."""
EVERY = ("peerdisco: every column",)
"""The keys of a step that compares whole rows."""
BY_VALUES = Expression("row(*COLUMNS(*))", "all values", EVERY, order="ASC NULLS LAST")
"""The last term of an order in which only equal rows tie."""

Keys = tuple[str, ...]
Partitioning = tuple[frozenset[str], ...] | None
"""For each key of the last shuffle, the columns that still hold it; None if rows are anywhere."""


def over(statement: str, inputs: Sequence[str]) -> str:
    """Put tables or subqueries in the places of a statement's inputs."""
    for place, one, alias in zip(INPUTS, inputs, ALIASES, strict=False):
        statement = statement.replace(place, f"{one} AS {alias}")
    return statement


def columns_of(
    engine: Engine, statement: str, *schemas: pa.Schema
) -> list[tuple[pa.Field, DuckDBPyType]]:
    """The columns of a statement over inputs of these schemas. Raises BadQuery."""
    views = {f"t{side}": schema for side, schema in enumerate(schemas)}
    return engine.columns(over(statement, list(views)), views)


class Step:
    """What a query does with the rows of its inputs; `str` describes it. By default, nothing."""

    def reads(self, side: int) -> Iterable[str]:
        """The columns of an input that the step looks at."""
        return self.shuffle_keys(side) or ()

    def needs(self, side: int, wanted: Wanted) -> Wanted:
        """The columns of an input from which the wanted ones can be made."""
        needed = None if wanted is None else lowered(chain(wanted, self.reads(side)))
        return None if needed is None or needed >= {*EVERY} else needed

    def shuffle_keys(self, side: int) -> Keys | None:
        """The columns whose equal values must be in one task; None if rows need not meet."""
        return None

    def partitioning(self, *inputs: Partitioning) -> Partitioning:
        """How the step's rows are partitioned, given that of its inputs."""
        return None


class SqlStep(Step):
    """A step that is one statement."""

    def statement(self, engine: Engine, *schemas: pa.Schema) -> str:
        """The statement over `INPUTS` of these schemas. Raises BadQuery."""
        raise NotImplementedError

    @property
    def expressions(self) -> Sequence[Expression]:
        """What it evaluates."""
        return ()

    def reads(self, side: int) -> Iterable[str]:
        keys = self.shuffle_keys(side) or ()
        return [*keys, *(name for one in self.expressions for name in one.columns)]

    def uses(self, _side: int) -> list[Use]:
        """How its expressions use the columns of an input."""
        return [use for one in self.expressions for use in one.uses]

    def origin(self, name: str) -> Expression:
        """What a column of the result is made of."""
        return column(name)

    def named(self, *schemas: pa.Schema) -> Sequence[pa.Schema]:
        """The columns of its inputs, under the names by which `origin` calls them."""
        return schemas

    def keeps(self, name: str) -> bool:
        """Whether a column, named in lower case, comes out as it went in."""
        return True

    def partitioning(self, *inputs: Partitioning) -> Partitioning:
        return inputs[0] and tuple(frozenset(filter(self.keeps, key)) for key in inputs[0])


def _listed(names: Iterable[str]) -> str:
    return ", ".join(map(quoted, names))


def shown_keys(keys: Keys) -> str:
    """The keys of a shuffle, in words."""
    return "all columns" if keys == EVERY else ", ".join(key.removeprefix(HIDDEN) for key in keys)


def _assignments(results: Mapping[str, Expression]) -> str:
    named = ((name.removeprefix(HIDDEN), one) for name, one in results.items())
    return ", ".join(name if one.shown == name else f"{name} = {one.shown}" for name, one in named)


def _order(terms: Iterable[Expression]) -> str:
    return ", ".join(f"{one.text} {one.order}" for one in terms)


def _shown(terms: Iterable[Expression]) -> str:
    return ", ".join(dict.fromkeys(one.shown for one in terms))


@dataclass(frozen=True)
class Filter(SqlStep):
    """The rows for which a condition holds; it `is_moved` if the user has put it elsewhere."""

    condition: Expression
    is_moved: bool = False

    def __str__(self) -> str:
        return f"filter {self.condition.shown}"

    @property
    def expressions(self) -> Sequence[Expression]:
        return [self.condition]

    def statement(self, _engine: Engine, *_: pa.Schema) -> str:
        return f"SELECT * FROM {FIRST} WHERE {self.condition.text}"


@dataclass(frozen=True)
class Project(SqlStep):
    """New columns, in place of the input's, or beside all but those that it `drops`."""

    results: Mapping[str, Expression]
    keeps_others: bool
    drops: Keys = ()

    def __str__(self) -> str:
        if DRAWN in self.results:
            return f"draw {self.results[DRAWN].shown}"
        if KEY in self.results:
            return f"prepare the sort by {self.results[KEY].shown}"
        method = "with_columns" if self.keeps_others else "select"
        return f"{method} {_assignments(self.results)}" if self.results else ""

    @property
    def expressions(self) -> Sequence[Expression]:
        return list(self.results.values())

    def needs(self, side: int, wanted: Wanted) -> Wanted:
        passed = wanted and lowered(wanted) - lowered(self.results) if self.keeps_others else ()
        return super().needs(side, passed)

    def origin(self, name: str) -> Expression:
        return self.results.get(name) or column(name)

    def keeps(self, name: str) -> bool:
        own = next((one for key, one in self.results.items() if key.lower() == name), None)
        if own is None:
            return self.keeps_others and name not in lowered(self.drops)
        return own.text.lower() == quoted(name)

    def statement(self, _engine: Engine, *schemas: pa.Schema) -> str:
        passed = [n for n in schemas[0].names if self.keeps_others and n not in self.drops]
        others = [quoted(name) for name in passed if name.lower() not in lowered(self.results)]
        made = [f"{one.text} AS {quoted(name)}" for name, one in self.results.items()]
        # A replaced column keeps its place, yet each result may use those before it.
        places = {name.lower(): name for name in (*passed, *self.results)}
        if not places:
            return f"SELECT NULL AS {quoted(FILLER)} FROM {FIRST}"
        inner = f"SELECT {', '.join([*others, *made])} FROM {FIRST}"
        return f"SELECT {_listed(places.values())} FROM ({inner})"


@dataclass(frozen=True)
class Arrange(SqlStep):
    """The columns in the order and spelling that they had before joins were reordered."""

    names: Keys

    def __str__(self) -> str:
        return ""

    def statement(self, _engine: Engine, *schemas: pa.Schema) -> str:
        given = lowered(schemas[0].names)
        names = [quoted(name) for name in self.names if name.lower() in given]
        return f"SELECT {', '.join(f'{name} AS {name}' for name in names) or '*'} FROM {FIRST}"


@dataclass(frozen=True)
class Aggregate(SqlStep):
    """One row for each group. With a `division`, its input comes from a `PartialAggregate`."""

    keys: Keys
    results: Mapping[str, Expression]
    division: Division | None

    def __str__(self) -> str:
        return f"agg {_assignments(self.results)}{self.by}"

    @property
    def by(self) -> str:
        return f" by {shown_keys(self.keys)}" if self.keys else ""

    @property
    def expressions(self) -> Sequence[Expression]:
        return list(self.results.values())

    def needs(self, side: int, _wanted: Wanted) -> Wanted:
        return None if self.division else lowered(self.reads(side))

    def shuffle_keys(self, _side: int) -> Keys:
        return self.keys

    def origin(self, name: str) -> Expression:
        return self.results.get(name) or column(name)

    def keeps(self, name: str) -> bool:
        return name in lowered(self.keys)

    def statement(self, _engine: Engine, *_: pa.Schema) -> str:
        return self.grouped({name: one.text for name, one in self.results.items()})

    def grouped(self, results: Mapping[str, str]) -> str:
        return f"{self._selected(results)} FROM {FIRST} GROUP BY ({_listed(self.keys)})"

    def _selected(self, results: Mapping[str, str]) -> str:
        named = (f"{text} AS {quoted(name)}" for name, text in results.items())
        return f"SELECT {', '.join([*map(quoted, self.keys), *named])}"

    def calls(self, engine: Engine, schema: pa.Schema) -> list[tuple[str, str, str]]:
        """The division's calls with their types; none if a mean is of times, which have no sum."""
        assert self.division is not None
        statement = f"SELECT {', '.join(map(''.join, self.division.calls))} FROM {FIRST}"
        kinds = (str(kind) for _, kind in columns_of(engine, statement, schema))
        calls = [(*call, kind) for call, kind in zip(self.division.calls, kinds, strict=True)]
        return [] if any(name == "avg" and kind != "DOUBLE" for name, _, kind in calls) else calls

    def merging(self, engine: Engine, schema: pa.Schema) -> str:
        """The statement over the partial aggregates of rows that had this schema."""
        assert self.division is not None
        merged = {}
        for number, (function, _, kind) in enumerate(self.calls(engine, schema)):
            part = f'"peerdisco: part {number}"'
            if function == "avg":
                text = f'sum({part})::DOUBLE / sum("peerdisco: count {number}")'
            elif function.startswith("count"):
                text = f"coalesce(sum({part}), 0)::BIGINT"
            else:
                text = f"{function}(CAST({part} AS {kind}))"
            merged[f"peerdisco: aggregate {number}"] = text
        if not merged:
            return self.statement(engine)
        results = dict(zip(self.results, self.division.results, strict=True))
        return f"{self._selected(results)} FROM ({self.grouped(merged)})"


@dataclass(frozen=True)
class PartialAggregate(SqlStep):
    """What a task can do of an aggregate before the shuffle."""

    whole: Aggregate

    def __str__(self) -> str:
        return f"{self.whole}, within each task"

    @property
    def expressions(self) -> Sequence[Expression]:
        return self.whole.expressions

    def reads(self, side: int) -> Iterable[str]:
        return self.whole.reads(side)

    def needs(self, side: int, _wanted: Wanted) -> Wanted:
        return lowered(self.reads(side))

    def keeps(self, name: str) -> bool:
        return self.whole.keeps(name)

    def statement(self, engine: Engine, *schemas: pa.Schema) -> str:
        parts = {}
        for number, (function, rest, _) in enumerate(self.whole.calls(engine, schemas[0])):
            parts[f"peerdisco: part {number}"] = function.replace("avg", "sum") + rest
            if function == "avg":
                parts[f"peerdisco: count {number}"] = f"count{rest}"
        return self.whole.grouped(parts) if parts else f"SELECT * FROM {FIRST}"


@dataclass(frozen=True)
class Distinct(SqlStep):
    """The first row of each key in an order: first within each task, and finally among all.

    Attributes:
        ties: What chooses among rows that are equal in that order; None before 0.6.0.
    """

    keys: Keys
    order: Sequence[Expression]
    is_final: bool
    ties: Ties | None = None

    def __getstate__(self) -> dict[str, object]:
        """Omit unset `ties`, since `resume` compares this state with that in a job of 0.5.0."""
        return {name: value for name, value in vars(self).items() if value is not None}

    def __str__(self) -> str:
        keys = "rows" if self.keys == EVERY else ", ".join(self.keys)
        kept = f", first by {_shown(self.order)}" if self.order else ""
        return f"distinct {keys}{kept}{'' if self.is_final else ', within each task'}"

    @property
    def expressions(self) -> Sequence[Expression]:
        return self.order

    def reads(self, side: int) -> Iterable[str]:
        return () if self.keys == EVERY else [*self.keys, *super().reads(side)]

    def needs(self, side: int, wanted: Wanted) -> Wanted:
        if self.keys == EVERY or wanted is None:
            return None
        shows_choice = not lowered(wanted) <= lowered(self.keys)
        return None if shows_choice and self.ties is Ties.BY_VALUES else super().needs(side, wanted)

    def shuffle_keys(self, _side: int) -> Keys | None:
        return self.keys if self.is_final else None

    def statement(self, _engine: Engine, *schemas: pa.Schema) -> str:
        if self.keys == EVERY or (
            lowered(self.keys) == lowered(schemas[0].names) and not self.order
        ):
            return f"SELECT DISTINCT * FROM {FIRST}"
        for key in self.keys:
            field_of(schemas[0], key)
        names, rows = schemas[0].names, FIRST
        terms = [_order(self.order)] if self.order else []
        if self.ties is Ties.BY_PLACE:
            terms.append(quoted(f"{HIDDEN}place"))
            rows = f"(SELECT *, row_number() OVER () AS {terms[-1]} FROM {FIRST})"
        elif self.ties is Ties.BY_VALUES:
            terms += (quoted(name) for name in sorted(names) if name not in self.keys)
        order = f"ORDER BY {', '.join(terms)}" if terms else ""
        place = f"row_number() OVER (PARTITION BY {_listed(self.keys)} {order})"
        return f"SELECT {_listed(names)} FROM {rows} QUALIFY {place} = 1"


@dataclass(frozen=True)
class Sort(SqlStep):
    """Rows in an order: all, or the first `count`."""

    order: Sequence[Expression]
    count: int | None = None
    is_final: bool = True

    def __str__(self) -> str:
        what = "sort" if self.count is None else f"first {self.count}"
        return f"{what} by {_shown(self.order)}{'' if self.is_final else ', within each task'}"

    @property
    def expressions(self) -> Sequence[Expression]:
        return self.order

    def shuffle_keys(self, _side: int) -> Keys | None:
        return () if self.is_final else None

    def statement(self, _engine: Engine, *_: pa.Schema) -> str:
        limit = "" if self.count is None else f"LIMIT {self.count}"
        return f"SELECT * FROM {FIRST} ORDER BY {_order(self.order)} {limit}"

    def keyed(self) -> Project:
        """The step that adds `KEY`. Row numbers let many equal rows go to several tasks."""
        terms = ", ".join(f"sortable({one.text}), '{one.order}'" for one in self.order)
        text = f"create_sort_key({terms}, row_number() OVER (), 'ASC NULLS LAST')"
        key = Expression(text, _shown(self.order), tuple(self.reads(0)), uses=tuple(self.uses(0)))
        return Project({KEY: key}, keeps_others=True)


@dataclass(frozen=True)
class SortRange(SqlStep):
    """Ends a `Sort` of all rows: each task orders its range of `KEY`, and drops that column."""

    whole: Sort

    def __str__(self) -> str:
        return str(self.whole)

    def shuffle_keys(self, _side: int) -> Keys:
        return (KEY,)

    def partitioning(self, *_: Partitioning) -> Partitioning:
        return None

    def statement(self, _engine: Engine, *schemas: pa.Schema) -> str:
        others = _listed(name for name in schemas[0].names if name != KEY)
        return f"SELECT {others or f'NULL AS {quoted(FILLER)}'} FROM {FIRST} ORDER BY {quoted(KEY)}"


def drawn_once(step: Distinct | Sort) -> list[Step]:
    """A step that chooses rows by an order, after one that draws its random terms, if it has any.

    Rows are chosen within each task and then among all. With two draws, the rows of a small task
    would win too often.
    """
    random = [place for place, term in enumerate(step.order) if term.is_random]
    names = {place: DRAWN + "'" * number for number, place in enumerate(random)}
    order = [
        replace(column(names[place]), shown=term.shown, order=term.order)
        if place in names
        else term
        for place, term in enumerate(step.order)
    ]
    if not names:
        return [step]
    drawn = {name: step.order[place] for place, name in names.items()}
    return [
        Project(drawn, keeps_others=True),
        replace(step, order=order),
        Project({}, True, tuple(drawn)),
    ]


@dataclass(frozen=True)
class Group(SqlStep):
    """Puts the rows of each group next to each other, with a `KEY` that tells the groups apart."""

    keys: Keys

    def __str__(self) -> str:
        return f"group by {', '.join(self.keys) or 'nothing'}"

    def shuffle_keys(self, _side: int) -> Keys:
        return self.keys

    def statement(self, _engine: Engine, *_: pa.Schema) -> str:
        terms = ", ".join(f"{one}, 'ASC NULLS LAST'" for one in [*map(quoted, self.keys)] or ["0"])
        key = quoted(KEY)
        return f"SELECT *, create_sort_key({terms}) AS {key} FROM {FIRST} ORDER BY {key}"


class Ties(enum.Enum):
    """What orders the rows that tie in a window or in `distinct`; see `order.py`."""

    BY_PLACE = "the order in which they come"
    BY_VALUES = "their other columns"


@dataclass(frozen=True)
class Window(SqlStep):
    """Adds the results of window functions that have the same partitions and order.

    Attributes:
        ties: None if no result depends on them.
        best: If set, it runs within each task, adds nothing, and keeps the rows up to this rank.
    """

    keys: Keys
    order: Sequence[Expression]
    results: Mapping[str, Expression]
    ties: Ties | None
    only_ranks: bool
    best: int | None = None

    def __str__(self) -> str:
        if self.best is not None:
            group = f" of each {shown_keys(self.keys)}" * bool(self.keys)
            return f"best {self.best}{group}, within each task"
        alone = ", without partitions: one task gets all rows, and may spill them"
        return f"window {_shown(self.expressions)}{'' if self.keys else alone}"

    @property
    def expressions(self) -> Sequence[Expression]:
        return list(self.results.values())

    def reads(self, side: int) -> Iterable[str]:
        return [*super().reads(side), *(EVERY if self.ties is Ties.BY_VALUES else ())]

    def shuffle_keys(self, _side: int) -> Keys | None:
        return self.keys if self.best is None else None

    def origin(self, name: str) -> Expression:
        if (call := self.results.get(name)) is None:
            return column(name)
        arguments = (use.column for use in call.uses if use.within[-1:] not in ((), (ORDER,)))
        return replace(call, columns=tuple(arguments))

    def statement(self, _engine: Engine, *schemas: pa.Schema) -> str:
        names, rows = schemas[0].names, FIRST
        results = [f"{one.text} AS {quoted(name)}" for name, one in self.results.items()]
        conditions = []
        if self.best is not None:
            results, conditions = [], [f"{one.text} <= {self.best}" for one in self.expressions]
        ties = [name for name in names if name.lower() not in lowered(self.keys)]
        if self.ties is Ties.BY_PLACE:
            ties = [f"{HIDDEN}place"]
            rows = f"(SELECT *, row_number() OVER () AS {_listed(ties)} FROM {FIRST})"
        if self.ties and ties and (self.keys or self.order):
            # In DuckDB, windows share the sort of one whose order extends theirs, and keep their
            # own peers. It does not promise that; the tests of ties would show a change.
            order = ", ".join(filter(None, [_order(self.order), _listed(ties)]))
            partitions = f"PARTITION BY {_listed(self.keys)}" * bool(self.keys)
            conditions.append(f"row_number() OVER ({partitions} ORDER BY {order}) > 0")
        elif self.ties is Ties.BY_VALUES and ties:
            rows = f"(FROM {FIRST} ORDER BY {_listed(ties)})"
        kept = f" QUALIFY {' AND '.join(conditions)}" * bool(conditions)
        return f"SELECT {', '.join([*map(quoted, names), *results])} FROM {rows}{kept}"
