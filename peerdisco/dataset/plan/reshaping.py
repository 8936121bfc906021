"""The steps that rename, drop and unnest columns."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

import pyarrow as pa

from peerdisco.dataflow.columns.nesting import is_list
from peerdisco.dataset.plan.sql_steps import FIRST, LEFT, Keys, Partitioning, Project, SqlStep, Step
from peerdisco.dataset.sql.engine import Engine, quoted
from peerdisco.dataset.sql.expressions import Expression, column
from peerdisco.dataset.sql.types import to_duckdb_type
from peerdisco.dataset.tables.schemas import FILLER, RequiredColumns, find_field, lowercase_names
from peerdisco.errors import BadQuery


def _build_select(columns: Sequence[tuple[str, str]], remedy: str) -> str:
    """Build a SELECT statement from `(name, SQL)` pairs, raising BadQuery for duplicate names."""
    seen: set[str] = set()
    for name, _ in columns:
        if name.lower() in seen:
            raise BadQuery(f"there would be two columns {name!r}: {remedy}")
        seen.add(name.lower())
    terms = (f"{text} AS {quoted(name)}" for name, text in columns or [(FILLER, "NULL")])
    return f"SELECT {', '.join(terms)} FROM {FIRST}"


def find_input_column(step: Step, name: str) -> str | None:
    """Return the input column that a step copies to the output column with this lowercase name.

    Returns None if the column is computed, or if the step does more than select columns.
    """
    if isinstance(step, Project | Rename | Drop) and step.keeps(name):
        return name
    if not isinstance(step, Project | Rename):
        return None
    outputs = step.results if isinstance(step, Project) else step.names
    origins = (step.origin(output) for output in outputs if output.lower() == name)
    origin = next(origins, None)
    return origin.columns[0] if origin and origin.is_column else None


@dataclass(frozen=True)
class Rename(SqlStep):
    """A plan step that renames columns. `names` maps each new name to the old name."""

    names: Mapping[str, str]

    def __str__(self) -> str:
        return f"rename {', '.join(f'{old} to {new}' for new, old in self.names.items())}"

    def reads(self, _side: int) -> Iterable[str]:
        return self.names.values()

    def needs(self, side: int, wanted: RequiredColumns) -> RequiredColumns:
        clashing = self.names.keys()
        return None if wanted is None else super().needs(side, [*wanted, *clashing])

    def origin(self, name: str) -> Expression:
        return column(self.names.get(name, name))

    def keeps(self, name: str) -> bool:
        return name not in lowercase_names([*self.names, *self.names.values()])

    def partitioning(self, *inputs: Partitioning) -> Partitioning:
        new = {old.lower(): name.lower() for name, old in self.names.items()}
        return inputs[0] and tuple(
            frozenset(new.get(name, name) for name in key if name in new or self.keeps(name))
            for key in inputs[0]
        )

    def statement(self, _engine: Engine, *schemas: pa.Schema) -> str:
        new = {find_field(schemas[0], old).name: name for name, old in self.names.items()}
        columns = [(new.get(name, name), quoted(name)) for name in schemas[0].names]
        return _build_select(columns, "drop the other one first")


@dataclass(frozen=True)
class Drop(SqlStep):
    """A plan step that removes columns.

    Unless `is_checked` is set, the columns are still read in order to verify that they exist.
    """

    names: Keys
    is_checked: bool = False

    def __str__(self) -> str:
        return f"drop {', '.join(self.names)}"

    def reads(self, _side: int) -> Iterable[str]:
        return () if self.is_checked else self.names

    def needs(self, side: int, wanted: RequiredColumns) -> RequiredColumns:
        return super().needs(side, wanted and lowercase_names(wanted) - lowercase_names(self.names))

    def keeps(self, name: str) -> bool:
        return name not in lowercase_names(self.names)

    def statement(self, _engine: Engine, *schemas: pa.Schema) -> str:
        for name in self.reads(0):
            find_field(schemas[0], name)
        return _build_select(
            [(n, quoted(n)) for n in schemas[0].names if self.keeps(n.lower())], ""
        )


@dataclass(frozen=True)
class Unnest(SqlStep):
    """A plan step that expands a list column into rows, or a struct column into columns."""

    name: str

    def __str__(self) -> str:
        return f"unnest {self.name}"

    def reads(self, _side: int) -> Iterable[str]:
        return [self.name]

    def keeps(self, name: str) -> bool:
        return name != self.name.lower()

    def named(self, *schemas: pa.Schema) -> Sequence[pa.Schema]:
        return [pa.schema(field for field, _ in self._columns(schemas[0]))]

    def statement(self, _engine: Engine, *schemas: pa.Schema) -> str:
        columns = [(field.name, text) for field, text in self._columns(schemas[0])]
        return _build_select(columns, "rename the other one first")

    def _columns(self, schema: pa.Schema) -> Iterable[tuple[pa.Field, str]]:
        target = find_field(schema, self.name)
        for field in schema:
            name = quoted(field.name)
            data_type = field.type
            if field != target:
                yield field, name
            elif is_list(data_type):
                yield pa.field(field.name, data_type.value_type), f"unnest({name})"
            elif pa.types.is_null(data_type):
                yield field, "unnest([])"
            elif pa.types.is_struct(data_type):
                members = (quoted(member.name) for member in to_duckdb_type(data_type))
                yield from zip(
                    data_type, (f"{LEFT}.{name}.{member}" for member in members), strict=True
                )
            else:
                raise BadQuery(
                    f"{field.name!r} is {data_type}, which is neither a list nor a struct"
                )
