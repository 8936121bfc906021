"""The scopes that determine what a name in a query refers to."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from functools import cached_property
from typing import NamedTuple

from peerdisco.dataset.plan.nodes import Node
from peerdisco.dataset.query.grammar import refuse
from peerdisco.dataset.query.names import Names
from peerdisco.dataset.query.parsing import Name
from peerdisco.dataset.query.relations import Relation, Scan
from peerdisco.dataset.sql.expressions import Sql, Tree
from peerdisco_common.grouping import group_pairs


class Field(NamedTuple):
    """A column as the user sees it.

    Attributes:
        name: The name that the query uses.
        column: The unique name that relations use.
        table: The lowercase name or alias of its table.
        schemas: The lowercase names that may precede `table`, as in `shop.orders.amount`.
    """

    name: str
    column: str
    table: str = ""
    schemas: tuple[str, ...] = ()

    def is_in(self, schemas: Sequence[str]) -> bool:
        """Return True if the given schema names are valid qualifiers for this column's table."""
        return all(schema.lower() in self.schemas for schema in schemas)


class Result(NamedTuple):
    """An analyzed query.

    Attributes:
        fields: The output columns, in order. The relation may have further columns.
        spellings: For each output column, the expressions by which the ORDER BY of an enclosing set
            operation may refer to it.
    """

    relation: Relation
    fields: Sequence[Field]
    spellings: Sequence[Sequence[Tree]] = ()


@dataclass(frozen=True)
class Scope:
    """The columns of a FROM clause.

    Attributes:
        visible: The columns of `*` and of unqualified names. A USING column occurs only once.
        qualified: The columns that can be written as `table.column`.
        synonyms: Further unqualified names, which apply only if no visible column has the name.
        markers: For each table in a `count(table.*)`, a column that is null only in the rows for
            which an outer join has found no match in that table.
    """

    visible: Sequence[Field] = ()
    qualified: Sequence[Field] = ()
    synonyms: Sequence[Field] = ()
    markers: Sequence[Field] = ()

    @cached_property
    def _index(self) -> dict[tuple[str | None, str], list[Field]]:
        by_name = (((None, member.name.lower()), member) for member in self.visible)
        by_table = (((member.table, member.name.lower()), member) for member in self.qualified)
        return group_pairs([*by_name, *by_table])

    def find(
        self, name: str, table: str | None = None, schemas: Sequence[str] = ()
    ) -> Field | None:
        """Look up a column, ignoring letter case."""
        namesakes = self._index.get((table and table.lower(), name.lower()), [])
        matches = [member for member in namesakes if member.is_in(schemas)]
        if len(matches) > 1:
            refuse(f"the ambiguous column name {name!r}", "qualify it with a unique table alias")
        return matches[0] if matches else None

    def find_path(self, path: Sequence[str]) -> tuple[Field, Sequence[str]] | None:
        """Look up a dotted name, and return its column and the struct fields that follow it."""
        for place in (3, 2, 1):  # The column follows a catalog, a schema and a table, or fewer.
            if path[place:] and (
                found := self.find(path[place], path[place - 1], path[: place - 1])
            ):
                return found, path[place + 1 :]
        found = self.find(path[0]) or Scope(self.synonyms).find(path[0])
        return (found, path[1:]) if found else None

    def fields_of(self, table: str) -> list[Field]:
        """Return the columns of one table."""
        return [field for field in self.qualified if field.table == table.lower()]


@dataclass(frozen=True)
class Context:
    """The surroundings in which a query or subquery is analyzed.

    Attributes:
        source: The text of the whole script, and its parameters.
        now: The time that `now()` returns.
        find_table: Returns the full name of the table or view that a dotted name refers to.
        open_table: Returns a plan node for one mention of a table.
        views: For the full name of each view, a function that returns one mention of it.
        single_row: The table that a SELECT without FROM reads.
        analyze: Analyzes a nested query.
        common_tables: For the lowercase name of each visible WITH query, a function that returns
            one mention of it.
        find_outer: Resolves a dotted name in the enclosing queries.
        lambda_names: The unique name for each name of a lambda parameter.
    """

    source: Sql
    names: Names
    now: datetime
    find_table: Callable[[Name], Name]
    open_table: Callable[[Name], Node]
    views: Mapping[Name, Callable[[str], Result]]
    single_row: Scan
    analyze: Callable[[Tree, Context], Result]
    common_tables: Mapping[str, Callable[[str], Result]] = field(default_factory=dict)
    find_outer: Callable[[Sequence[str]], Tree | None] = lambda _path: None
    lambda_names: dict[str, str] = field(default_factory=dict)
