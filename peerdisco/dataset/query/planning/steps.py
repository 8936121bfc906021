"""Construction of single plan steps from resolved expressions that contain no subqueries.

A plan step stores some SQL types as others: a HUGEINT, such as a sum, becomes a BIGINT, and an ENUM
or a UUID becomes a string. The builder remembers such columns and restores their type wherever they
are used, so that a result does not depend on how the query is cut into steps.
"""

import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Any

import pyarrow as pa

from peerdisco.dataflow.columns.json_types import has_json
from peerdisco.dataflow.columns.nesting import types_within
from peerdisco.dataset.plan.nodes import Node
from peerdisco.dataset.plan.sql_steps import (
    EVERY,
    Aggregate,
    Distinct,
    Filter,
    Project,
    find_types,
)
from peerdisco.dataset.plan.windows import add_window_steps
from peerdisco.dataset.query.conditions import AND, combine
from peerdisco.dataset.query.grammar import refuse
from peerdisco.dataset.query.names import Names
from peerdisco.dataset.query.parsing import with_sql_durations
from peerdisco.dataset.query.planning.intervals import (
    check_interval_uses,
    has_durations,
    keeps_shape,
    restore_hours,
)
from peerdisco.dataset.query.planning.nodes import add_step, arrow_type, may_widen
from peerdisco.dataset.query.relations import Scan, SortKey
from peerdisco.dataset.query.trees import call, column_name, reference, substitute, template
from peerdisco.dataset.sql.engine import planning_engine
from peerdisco.dataset.sql.expressions import (
    Expression,
    Sql,
    Tree,
    check_expression,
    column,
    tree_to_sql,
)
from peerdisco.dataset.sql.types import AS_TEXT
from peerdisco.dataset.sql.windows import Windows
from peerdisco.dataset.tables.schemas import lowercase_names, narrow_schema, visible_names

_CONVERTED_MEMBERS = re.compile(r"\b(U?HUGEINT|UUID|JSON|ENUM|TUPLE)[(\[,)]")
"""Finds the types within a list, a struct or a map that are stored as other types."""
_VARIANT = re.compile(r"\bVARIANT([\[,)]|$)")
_GEOMETRY = re.compile(r"\bGEOMETRY([(\[,)]|$)")


def convert(tree: Tree, sql_type: str, node: Node) -> Tree:
    """Convert an expression on the rows of `node` to a wider type."""
    if sql_type != "VARCHAR" and may_widen(node):
        return _promote(tree, sql_type)
    return template(f"$1::{sql_type}", tree)


def _promote(tree: Tree, sql_type: str) -> Tree:
    """Widen an expression to at least the given type.

    A cast would round the values of a column that was wrongly guessed to contain only integers.
    """
    return template(f"coalesce($1, NULL::{sql_type})", tree)


class StepBuilder:
    """Adds steps to the plan of one query. A method that has nothing to do adds no step."""

    def __init__(self, names: Names, parameters: Mapping[str, Any]) -> None:
        self.names = names
        self._parameters = parameters
        self._restored: dict[str, Tree] = {}
        """For each column that is stored in another type, the expression that restores it."""
        self._reshaped: set[str] = set()
        """The interval columns of which only the length is reliable (see `intervals.py`)."""
        self._durations: set[str] = set()
        """The duration columns of tables, and their copies."""
        self.single_values: set[str] = set()
        """The aggregates that pick the only value of a group, whatever the order of values is."""

    def for_table(self, scan: Scan) -> StepBuilder:
        """Return a builder for steps that use a table's own names, which need not be unique."""
        builder = StepBuilder(self.names, self._parameters)
        if scan.is_table:
            builder.track_table(replace(scan, sources={own: own for own in scan.sources.values()}))
        return builder

    def track_table(self, scan: Scan) -> None:
        """Remember which columns of a user's table contain intervals."""
        for name, own in scan.sources.items():
            stored = arrow_type(scan.node, own)
            if has_durations(stored):
                self._reshaped.add(name)
            if pa.types.is_duration(stored):
                self._durations.add(name)

    def expression(self, tree: Tree, order: str = "") -> Expression:
        """Convert a tree to the expression of a step."""
        typed = self._restore(tree)
        return check_expression(typed, self._source(tree), aggregates=True, order=order)

    def condition(self, conditions: Sequence[Tree], *inputs: Node) -> Expression:
        """Combine conditions on the rows of `inputs` to the expression of a step."""
        tree = combine(AND, conditions)
        check_interval_uses(tree, self._reshaped, partial(self._find_type, inputs))
        return self.expression(tree)

    def sort_terms(self, keys: Sequence[SortKey]) -> list[Expression]:
        """Convert sort keys to the expressions of a step."""
        terms = []
        for name, direction, *_ in keys:
            shown = f"{name} {direction.lower()}".removesuffix(" nulls last").removesuffix(" asc")
            terms.append(replace(self.expression(reference(name), direction), shown=shown))
        return terms

    def sql_types(self, node: Node, trees: Sequence[Tree]) -> list[str]:
        """Return the SQL types of expressions on the rows of a node."""
        expressions = [
            column(name)
            if (name := column_name(tree)) and name not in self._restored
            else self.expression(tree)
            for tree in trees
        ]
        return _bind_types(node.schema, expressions)

    def is_stored_as_text(self, node: Node, name: str) -> bool:
        """Return True if a string column stands for another SQL type, such as an ENUM."""
        return name in self._restored and arrow_type(node, name) == pa.string()

    def filter(self, node: Node, conditions: Sequence[Tree]) -> Node:
        """Keep the rows that satisfy all conditions."""
        if not conditions:
            return node
        return add_step(Filter(self.condition(conditions, node)), node)

    def extend(self, node: Node, results: Mapping[str, Tree]) -> Node:
        """Add computed columns."""
        return self._project(node, results, keeps_others=True) if results else node

    def select(self, node: Node, results: Mapping[str, Tree]) -> Node:
        """Compute exactly the given columns."""
        sources = list(map(column_name, results.values()))
        if sources == list(results) == visible_names(node.schema):
            return node
        return self._project(node, results, keeps_others=False)

    def narrow(self, node: Node, wanted: Collection[str]) -> Node:
        """Drop the columns that are not wanted, before a step that would read all columns."""
        kept = (name for name in visible_names(node.schema) if name in wanted)
        return self.select(node, {name: reference(name) for name in kept})

    def as_columns(self, node: Node, trees: Sequence[Tree]) -> tuple[Node, list[str]]:
        """Add a column for each expression that is not a column yet, and return all their names."""
        names = [column_name(tree) or self.names.allocate_for(tree) for tree in trees]
        pairs = zip(names, trees, strict=True)
        computed = {name: tree for name, tree in pairs if column_name(tree) is None}
        return self.extend(node, computed), names

    def aggregate(self, node: Node, keys: Sequence[str], calls: Mapping[str, Tree]) -> Node:
        """Compute one row for each group."""
        if keys and not calls:
            return add_step(Distinct(EVERY, [], is_final=True), self.narrow(node, keys))
        calls = calls or {self.names.allocate("row_count"): template("count(*)")}
        results = {name: self.expression(tree) for name, tree in calls.items()}
        for name in self.single_values.intersection(results):
            uses = tuple(use._replace(within=("first",)) for use in results[name].uses)
            results[name] = replace(results[name], uses=uses)
        groups = add_step(Aggregate(tuple(dict.fromkeys(keys)), results, None), node)
        self._remember_types(node, groups, results)
        self._track_intervals(node, groups, calls)
        return groups

    def window(self, node: Node, calls: Mapping[str, Tree]) -> Node:
        """Add the results of window functions whose partition keys are columns."""
        windows = Windows()
        for name, tree in calls.items():
            typed = self._restore(tree) | {"partitions": tree["partitions"]}
            windows.add(name, typed, self._source(tree))
        result = add_window_steps(node, windows)
        self._remember_types(node, result, {call.name: call.expression for call in windows.calls})
        self._track_intervals(node, result, calls)
        return result

    def _restore(self, tree: Tree) -> Tree:
        return substitute(restore_hours(tree, self._durations), self._restored)

    def _source(self, tree: Tree) -> Sql:
        return Sql(tree_to_sql(tree), self._parameters)

    def _project(self, node: Node, trees: Mapping[str, Tree], *, keeps_others: bool) -> Node:
        results = {}
        computed = {}
        copied = {}
        for name, tree in trees.items():
            source = column_name(tree)
            if source is None:
                results[name] = computed[name] = self.expression(tree)
                continue
            results[name] = column(source)
            if source in self._restored:
                copied[name] = substitute(self._restored[source], {source: reference(name)})
        result = add_step(Project(results, keeps_others), node)
        self._restored |= copied
        self._remember_types(node, result, computed)
        self._track_intervals(node, result, trees)
        return result

    def _find_type(self, inputs: Sequence[Node], tree: Tree) -> str:
        schema = pa.unify_schemas([node.schema for node in inputs])
        return _bind_types(schema, [self.expression(tree)])[0]

    def _track_intervals(self, rows: Node, result: Node, trees: Mapping[str, Tree]) -> None:
        find_type = partial(self._find_type, [rows])
        for tree in trees.values():
            check_interval_uses(tree, self._reshaped, find_type)
        self._durations |= {name for name in trees if column_name(trees[name]) in self._durations}
        self._reshaped |= {
            name
            for name, tree in trees.items()
            if has_durations(arrow_type(result, name))
            and not keeps_shape(tree, self._reshaped, find_type)
        }

    def _remember_types(self, rows: Node, result: Node, computed: Mapping[str, Expression]) -> None:
        names = [name for name in computed if _may_be_converted(arrow_type(result, name))]
        sql_types = _bind_types(rows.schema, [computed[name] for name in names])
        for name, sql_type in zip(names, sql_types, strict=True):
            if _VARIANT.search(sql_type):  # As strings, 1 and '1' would be the same value.
                refuse(f"the VARIANT column {name!r}", "cast it to JSON or to a specific type")
            if _GEOMETRY.search(sql_type):  # Later steps would see only its bytes.
                refuse(f"the GEOMETRY column {name!r}", "convert it with st_astext or st_aswkb")
            if any(map(pa.types.is_union, types_within(arrow_type(result, name)))):
                # Arrow drops the tag of a null member.
                refuse(f"the UNION column {name!r}", "use a struct, or extract its members")
            if sql_type.startswith(AS_TEXT):
                self._restored[name] = template(f"$1::{sql_type}", name)
            elif _CONVERTED_MEMBERS.search(sql_type):
                if "ENUM(" in sql_type and may_widen(rows):  # Only a cast would restore its order.
                    refuse(
                        f"an ENUM within {name!r} if the types of a table are guessed",
                        "cast the ENUM to VARCHAR, or pass all types to read with schema=",
                    )
                is_tuple = sql_type.startswith("TUPLE(") and sql_type.endswith(")")
                stored = _rebuild_tuple(result, name) if is_tuple else reference(name)
                self._restored[name] = convert(stored, sql_type, rows)
            elif sql_type.endswith("HUGEINT"):
                # A union may add rows of a guessed type to this column, so it is never cast.
                self._restored[name] = _promote(reference(name), sql_type)


def _rebuild_tuple(node: Node, name: str) -> Tree:
    """Drop the field names that a tuple receives when it is stored as a struct."""
    positions = range(1, arrow_type(node, name).num_fields + 1)
    members = (template(f"struct_extract_at($1, {position})", name) for position in positions)
    return template("CASE WHEN $1 IS NOT NULL THEN $2 END", name, call("row", members))


def _may_be_converted(stored: pa.DataType) -> bool:
    is_plain_container = pa.types.is_nested(stored) and not has_json(stored)
    return is_plain_container or stored in (pa.int64(), pa.string(), pa.binary())


def _bind_types(schema: pa.Schema, expressions: Sequence[Expression]) -> list[str]:
    if not expressions:
        return []
    uses = [use for expression in expressions for use in expression.uses]
    used = narrow_schema(schema, lowercase_names(use.column for use in uses))
    terms = [expression.text for expression in expressions]
    return find_types(planning_engine(), with_sql_durations(used), terms)
