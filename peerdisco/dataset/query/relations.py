"""Relational algebra: the form of a query between its syntax tree and its logical plan.

Every column has a name that is unique in the query (see `names.py`), so an expression means the
same wherever it is moved. Unlike plan steps, relations may contain subqueries, and may refer to
*outer* columns, which belong to an enclosing query.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from functools import cached_property
from typing import Any, NamedTuple

from peerdisco.client.warnings import warn
from peerdisco.dataset.plan.nodes import Node
from peerdisco.dataset.query.strings import Strings, is_string, is_string_type
from peerdisco.dataset.query.trees import reference
from peerdisco.dataset.sql.expressions import Tree, walk_tree
from peerdisco.dataset.tables.schemas import HIDDEN

Columns = frozenset[str]
ASCENDING = "ASC NULLS LAST"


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

    @cached_property
    def strings(self) -> Strings:
        """Maps column names to whether they are strings, including columns dropped earlier."""
        known = {name: kind for child in self.inputs for name, kind in child.strings.items()}
        return known | self._own_strings(known)

    def _own_strings(self, _known: Strings) -> dict[str, bool | None]:
        return {}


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

    def _own_strings(self, _known: Strings) -> dict[str, bool | None]:
        schema = self.node.schema
        assert schema is not None
        return {name: is_string_type(schema.field(own).type) for name, own in self.sources.items()}

    @cached_property
    def columns(self) -> Columns:
        return Columns(self.sources)


@dataclass(frozen=True, eq=False)
class View(Relation):
    """A relation that selects and renames columns of its input.

    If several views of one input are marked as shared, that input is planned only once.

    `order_columns` are the input columns that the view has only to describe the order of its rows.
    """

    sources: Mapping[str, str]
    is_shared: bool = False
    order_columns: Columns = frozenset()

    def _own_strings(self, known: Strings) -> dict[str, bool | None]:
        return {name: known.get(own) for name, own in self.sources.items()}

    @cached_property
    def columns(self) -> Columns:
        return Columns(self.sources)


@dataclass(frozen=True, eq=False)
class Product(Relation):
    """A filter or a group of inner joins.

    Its rows are the combinations of input rows that satisfy all conditions.
    """

    conditions: Sequence[Tree]

    @property
    def expressions(self) -> list[Tree]:
        return list(self.conditions)


@dataclass(frozen=True, eq=False)
class DirectedJoin(Relation):
    """A join whose sides cannot be reordered: a left, full, semi, anti or lateral join.

    If `row_number` is set, it is a further column that ascends with the rows of the left side.
    """

    how: str
    conditions: Sequence[Tree]
    row_number: str = ""

    @property
    def expressions(self) -> list[Tree]:
        return list(self.conditions)

    @cached_property
    def columns(self) -> Columns:
        if self.how in ("semi", "anti"):
            return self.inputs[0].columns
        return self.input_columns.union(filter(None, [self.row_number]))

    @property
    def is_lateral(self) -> bool:
        """Whether the right side refers to columns of the left side."""
        return bool(self.inputs[1].outer & self.inputs[0].columns)


@dataclass(frozen=True, eq=False)
class AsofJoin(Relation):
    """An inner or left join to the latest right row. No condition may move into its right side.

    Attributes:
        pairs: Equalities of the keys, and then one that only pairs the left and the right time.
        ties: The right columns whose greatest values choose among rows with the same time.
    """

    how: str
    pairs: Sequence[Tree]
    ties: Sequence[str]

    @property
    def expressions(self) -> list[Tree]:
        return list(self.pairs)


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

    def _own_strings(self, known: Strings) -> dict[str, bool | None]:
        return {name: is_string(tree, known) for name, tree in self.results.items()}


@dataclass(frozen=True, eq=False)
class Unnesting(Extension):
    """An operator that turns each input row into one row for each element of its lists.

    It provides further columns, which are computed only if they are read.

    Attributes:
        row_number: A column that ascends with the input rows.
        position: A column that ascends with the elements of one input row.
        ordinality: If set, a column that numbers the elements of one input row from 1.
    """

    row_number: str
    position: str
    ordinality: str = ""

    @cached_property
    def columns(self) -> Columns:
        numbers = filter(None, [self.row_number, self.position, self.ordinality])
        return self.input_columns.union(self.results, numbers)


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

    def _own_strings(self, known: Strings) -> dict[str, bool | None]:
        return {name: is_string(tree, known) for name, tree in self.calls.items()}


@dataclass(frozen=True, eq=False)
class GroupingSets(Grouping):
    """A grouping by several subsets of the keys, as in GROUPING SETS.

    The column `set_column` contains the number of each row's subset, starting at 1.
    """

    sets: Sequence[Columns]
    set_column: str

    @cached_property
    def columns(self) -> Columns:
        return Columns([*self.keys, *self.calls, self.set_column])


class Origin(Enum):
    """Where a sort key comes from, such as an ORDER BY or the position in a list."""

    SORT = auto()
    """A term of an ORDER BY."""
    LIST = auto()
    """The position in a list that a row contains."""
    CONSTANT = auto()
    """The position in VALUES, a range or another list that depends on no row."""
    NUMBER = auto()
    """The number of the row that contains a list, or of the input of a UNION ALL."""


class SortKey(NamedTuple):
    """A column to sort by, and a direction such as "ASC NULLS LAST".

    For the position in a list, `elements` are the columns that contain the list's elements.
    """

    column: str
    direction: str
    origin: Origin = Origin.SORT
    elements: Columns = Columns()

    def to_syntax(self) -> Tree:
        """Return the key as a term of an ORDER BY in a syntax tree."""
        direction, null_order = self.direction.split(maxsplit=1)
        kind = "DESCENDING" if direction == "DESC" else "ASCENDING"
        return {"type": kind, "null_order": null_order, "expression": reference(self.column)}


AMBIGUOUS = SortKey(f"{HIDDEN}ambiguous order", ASCENDING, Origin.LIST)
"""Stands for the order after a join of two ordered sides. No plan can sort by it."""


def drop_ambiguous(keys: Sequence[SortKey]) -> list[SortKey]:
    """Return the sort keys without the marker for an ambiguous order.

    If that marker is present, warn that the order of the rows is undefined.
    """
    if AMBIGUOUS in keys:
        warn(
            "the order of rows is undefined after a join whose sides are both sorted or unnested, "
            "so the result can differ from DuckDB's: add an ORDER BY to the LIMIT, DISTINCT ON, "
            "window or aggregate that follows the join"
        )
    return [key for key in keys if key != AMBIGUOUS]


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
    """UNION ALL.

    Attributes:
        sources: The expression for each column in each input.
        order: The columns that describe the order of the rows, if any input has an order.
    """

    sources: Mapping[str, Sequence[Tree]]
    order: Sequence[SortKey] = ()

    def _own_strings(self, known: Strings) -> dict[str, bool | None]:
        kinds = {
            name: {is_string(tree, known) for tree in trees} for name, trees in self.sources.items()
        }
        return {
            name: True in own or (None if None in own else False) for name, own in kinds.items()
        }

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


def is_stored(name: str, rows: Relation) -> bool:
    """Return True if a column that a relation reads or provides comes unchanged from a table."""
    if isinstance(rows, View):
        name = rows.sources.get(name, name)
    providers = (child for child in rows.inputs if name in child.columns)
    return isinstance(rows, Scan) or any(is_stored(name, child) for child in providers)


def restrict(relation: Relation, conditions: Iterable[Tree]) -> Relation:
    """Return the rows of a relation that satisfy all conditions."""
    conditions = list(conditions)
    return Product([relation], conditions) if conditions else relation


def extend(relation: Relation, results: Mapping[str, Tree]) -> Relation:
    """Return a relation with additional, computed columns."""
    return Extension([relation], dict(results)) if results else relation
