"""Relational algebra: the form of a query between its syntax tree and its logical plan.

Every column has a name that is unique in the query (see `names.py`), so an expression means the
same wherever it is moved. Unlike plan steps, relations may contain subqueries, and may refer to
*outer* columns, which belong to an enclosing query.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any, NamedTuple

from peerdisco.dataset.plan.nodes import Node
from peerdisco.dataset.query.trees import reference
from peerdisco.dataset.sql.expressions import Tree, walk_tree

Columns = frozenset[str]


@dataclass(frozen=True, eq=False)
class Relation:
    """An operator of relational algebra, together with the relations that it reads."""

    inputs: Sequence[Relation]

    @property
    def expressions(self) -> list[Tree]:
        """The expressions that the operator itself evaluates."""
        return []

    @cached_property
    def columns(self) -> Columns:
        """The columns that the relation provides."""
        return self.input_columns

    @cached_property
    def input_columns(self) -> Columns:
        """The columns that the inputs provide."""
        return Columns().union(*(child.columns for child in self.inputs))

    @cached_property
    def used(self) -> Columns:
        """The columns that the operator's own expressions refer to."""
        return columns_in(self.expressions)

    @cached_property
    def outer(self) -> Columns:
        """The columns of enclosing queries that the relation depends on."""
        return self.used.union(*(child.outer for child in self.inputs)) - self.input_columns


@dataclass(frozen=True, eq=False)
class Scan(Relation):
    """The rows of a plan node.

    Attributes:
        sources: For each column, its name in the node.
        is_table: True for a user's table, and False for an already planned part of the query.
    """

    node: Node
    sources: Mapping[str, str]
    is_table: bool = False

    @cached_property
    def columns(self) -> Columns:
        return Columns(self.sources)


@dataclass(frozen=True, eq=False)
class View(Relation):
    """Some columns of the input under other names. Shared views of an input use the same plan."""

    sources: Mapping[str, str]
    is_shared: bool = False

    @cached_property
    def columns(self) -> Columns:
        return Columns(self.sources)


@dataclass(frozen=True, eq=False)
class Product(Relation):
    """The combinations of input rows that satisfy all conditions: a filter, or inner joins."""

    conditions: Sequence[Tree]

    @property
    def expressions(self) -> list[Tree]:
        return list(self.conditions)


@dataclass(frozen=True, eq=False)
class DirectedJoin(Relation):
    """A join whose sides cannot be reordered: a left, full, semi, anti or lateral join."""

    how: str
    conditions: Sequence[Tree]

    @property
    def expressions(self) -> list[Tree]:
        return list(self.conditions)

    @cached_property
    def columns(self) -> Columns:
        return self.inputs[0].columns if self.how in ("semi", "anti") else self.input_columns

    @property
    def is_lateral(self) -> bool:
        """Whether the right side refers to columns of the left side."""
        return bool(self.inputs[1].outer & self.inputs[0].columns)


@dataclass(frozen=True, eq=False)
class Extension(Relation):
    """The input with additional, computed columns."""

    results: Mapping[str, Tree]

    @property
    def expressions(self) -> list[Tree]:
        return list(self.results.values())

    @cached_property
    def columns(self) -> Columns:
        return self.input_columns.union(self.results)


@dataclass(frozen=True, eq=False)
class Windowing(Relation):
    """The input with one additional column for each window function."""

    calls: Mapping[str, Tree]

    @property
    def expressions(self) -> list[Tree]:
        return list(self.calls.values())

    @cached_property
    def columns(self) -> Columns:
        return self.input_columns.union(self.calls)


@dataclass(frozen=True, eq=False)
class Grouping(Relation):
    """One row for each group, with its keys and one column for each aggregate call."""

    keys: Sequence[str]
    calls: Mapping[str, Tree]

    @property
    def expressions(self) -> list[Tree]:
        return list(self.calls.values())

    @cached_property
    def columns(self) -> Columns:
        return Columns([*self.keys, *self.calls])


@dataclass(frozen=True, eq=False)
class GroupingSets(Grouping):
    """A grouping by several subsets of the keys. `set_column` numbers these sets from 1."""

    sets: Sequence[Columns]
    set_column: str

    @cached_property
    def columns(self) -> Columns:
        return Columns([*self.keys, *self.calls, self.set_column])


class SortKey(NamedTuple):
    """A column to sort by, and a direction such as "ASC NULLS LAST"."""

    column: str
    direction: str

    def to_syntax(self) -> Tree:
        """Return the key as a term of an ORDER BY in a syntax tree."""
        direction, null_order = self.direction.split(maxsplit=1)
        kind = "DESCENDING" if direction == "DESC" else "ASCENDING"
        return {"type": kind, "null_order": null_order, "expression": reference(self.column)}


@dataclass(frozen=True, eq=False)
class Deduplication(Relation):
    """The first row in `order` for each combination of the keys."""

    keys: Sequence[str]
    order: Sequence[SortKey] = ()


@dataclass(frozen=True, eq=False)
class Ordering(Relation):
    """ORDER BY, LIMIT and OFFSET, each of which is optional."""

    order: Sequence[SortKey]
    limit: int | None = None
    offset: int = 0

    @property
    def keeps_all_rows(self) -> bool:
        """Whether there is neither a limit nor an offset."""
        return self.limit is None and not self.offset


@dataclass(frozen=True, eq=False)
class Concatenation(Relation):
    """UNION ALL. `sources` contains the expression for each column in each input."""

    sources: Mapping[str, Sequence[Tree]]

    @cached_property
    def columns(self) -> Columns:
        return Columns(self.sources)


class Subquery(NamedTuple):
    """A resolved subquery, which is stored in the field `subquery_plan` of its expression node."""

    relation: Relation
    outputs: Sequence[str]


def columns_in(part: Any) -> Columns:
    """Return the columns that expressions depend on, including those that subqueries refer to."""
    columns: set[str] = set()
    parameters: set[str] = set()
    for node in walk_tree(part):
        if node["class"] == "COLUMN_REF":
            columns.add(node["column_names"][0])
        elif node["class"] == "SUBQUERY":
            columns |= node["subquery_plan"].relation.outer
        elif node.get("syntax_type") == "LAMBDA_KEYWORD":
            parameters |= columns_in(node["lhs"])
    return Columns(columns - parameters)


def subqueries_in(part: Any) -> list[Subquery]:
    """Return the subqueries of expressions, without the subqueries that are nested in those."""
    return [node["subquery_plan"] for node in walk_tree(part) if node["class"] == "SUBQUERY"]


def restrict(relation: Relation, conditions: Iterable[Tree]) -> Relation:
    """Return the rows of a relation that satisfy all conditions."""
    conditions = list(conditions)
    return Product([relation], conditions) if conditions else relation


def extend(relation: Relation, results: Mapping[str, Tree]) -> Relation:
    """Return a relation with additional, computed columns."""
    return Extension([relation], dict(results)) if results else relation


def inherited_order(relation: Relation) -> Sequence[SortKey]:
    """Return the order that a relation's rows have from an ORDER BY in a subquery, if any."""
    *later, first = order_keeping_chain(relation)
    order = first.order if isinstance(first, Ordering) else ()
    for view in reversed(later):
        if isinstance(view, View):
            names = {source: name for name, source in view.sources.items()}
            if not all(key.column in names for key in order):
                return ()
            order = [key._replace(column=names[key.column]) for key in order]
    return order


def order_keeping_chain(relation: Relation) -> list[Relation]:
    """Return a relation and its inputs, back to the first that sorts or does not keep an order."""
    chain = [relation]
    while isinstance(relation, Extension | Product | Ordering | View) and len(relation.inputs) == 1:
        if isinstance(relation, Ordering) and relation.order:
            break
        (relation,) = relation.inputs
        chain.append(relation)
    return chain
