"""The steps that rename, drop and unnest columns."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

import pyarrow as pa

from peerdisco.dataflow.columns.nesting import is_list
from peerdisco.dataset.plan.sql_steps import FIRST, LEFT, Keys, Partitioning, SqlStep
from peerdisco.dataset.sql.engine import Engine, quoted
from peerdisco.dataset.sql.expressions import Expression, column
from peerdisco.dataset.sql.types import fed_type
from peerdisco.dataset.tables.schemas import FILLER, Wanted, field_of, lowered
from peerdisco.errors import BadQuery


def _selecting(columns: Sequence[tuple[str, str]], remedy: str) -> str:
    """The statement for some names and their SQL."""
    seen: set[str] = set()
    for name, _ in columns:
        if name.lower() in seen:
            raise BadQuery(f"there would be two columns {name!r}: {remedy}")
        seen.add(name.lower())
    terms = (f"{text} AS {quoted(name)}" for name, text in columns or [(FILLER, "NULL")])
    return f"SELECT {', '.join(terms)} FROM {FIRST}"


@dataclass(frozen=True)
class Rename(SqlStep):
    """Gives columns new names, in their places; `names` has the old one for each."""

    names: Mapping[str, str]

    def __str__(self) -> str:
        return f"rename {', '.join(f'{old} to {new}' for new, old in self.names.items())}"

    def reads(self, _side: int) -> Iterable[str]:
        return self.names.values()

    def needs(self, side: int, wanted: Wanted) -> Wanted:
        clashing = self.names.keys()
        return None if wanted is None else super().needs(side, [*wanted, *clashing])

    def origin(self, name: str) -> Expression:
        return column(self.names.get(name, name))

    def keeps(self, name: str) -> bool:
        return name not in lowered([*self.names, *self.names.values()])

    def partitioning(self, *inputs: Partitioning) -> Partitioning:
        new = {old.lower(): name.lower() for name, old in self.names.items()}
        return inputs[0] and tuple(
            frozenset(new.get(name, name) for name in key if name in new or self.keeps(name))
            for key in inputs[0]
        )

    def statement(self, _engine: Engine, *schemas: pa.Schema) -> str:
        new = {field_of(schemas[0], old).name: name for name, old in self.names.items()}
        columns = [(new.get(name, name), quoted(name)) for name in schemas[0].names]
        return _selecting(columns, "drop the other one first")


@dataclass(frozen=True)
class Drop(SqlStep):
    """Leaves columns out. They are read to see that they exist, unless that `is_checked`."""

    names: Keys
    is_checked: bool = False

    def __str__(self) -> str:
        return f"drop {', '.join(self.names)}"

    def reads(self, _side: int) -> Iterable[str]:
        return () if self.is_checked else self.names

    def needs(self, side: int, wanted: Wanted) -> Wanted:
        return super().needs(side, wanted and lowered(wanted) - lowered(self.names))

    def keeps(self, name: str) -> bool:
        return name not in lowered(self.names)

    def statement(self, _engine: Engine, *schemas: pa.Schema) -> str:
        for name in self.reads(0):
            field_of(schemas[0], name)
        return _selecting([(n, quoted(n)) for n in schemas[0].names if self.keeps(n.lower())], "")


@dataclass(frozen=True)
class Unnest(SqlStep):
    """A row for each item of a list, or a column for each field of a struct."""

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
        return _selecting(columns, "rename the other one first")

    def _columns(self, schema: pa.Schema) -> Iterable[tuple[pa.Field, str]]:
        own = field_of(schema, self.name)
        for field in schema:
            name, kind = quoted(field.name), field.type
            if field != own:
                yield field, name
            elif is_list(kind):
                yield pa.field(field.name, kind.value_type), f"unnest({name})"
            elif pa.types.is_null(kind):
                yield field, "unnest([])"
            elif pa.types.is_struct(kind):
                fed = (quoted(one.name) for one in fed_type(kind))
                yield from zip(kind, (f"{LEFT}.{name}.{one}" for one in fed), strict=True)
            else:
                raise BadQuery(f"{field.name!r} is {kind}, and neither a list nor a struct")
