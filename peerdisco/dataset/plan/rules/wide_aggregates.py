"""Rewrites aggregations whose cost would grow with the square of their number of calls.

For each distinct call and each `FILTER` clause, DuckDB keeps a buffer with a column for every call.
A distinct call also takes megabytes for its hash table, and adds a column to the rows of a shuffle.
Many distinct counts therefore become one, over a row for each value:

    before: read -> agg count(distinct a), count(distinct b), sum(c) by shop
    after:  read -+-> a row for each a and b -> count the distinct values by shop and place
                  |                          -> list the counts by shop -+-> combine by shop
                  +-> agg sum(c) by shop --------------------------------+
"""

import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace

from peerdisco.dataset.plan.binding import build_node
from peerdisco.dataset.plan.nodes import Node, rewrite_plan
from peerdisco.dataset.plan.python_steps import Union
from peerdisco.dataset.plan.sql_steps import Aggregate, Project, Step, find_types
from peerdisco.dataset.plan.staged_aggregates import EXACT_TYPES, describe_call
from peerdisco.dataset.plan.stateful import find_nodes_before_state
from peerdisco.dataset.sql.engine import planning_engine, quoted
from peerdisco.dataset.sql.expressions import (
    Expression,
    Tree,
    column,
    expression,
    function_names,
    parse_tree,
    replace_nodes,
    tree_to_sql,
    walk_tree,
)
from peerdisco.dataset.tables.schemas import HIDDEN
from peerdisco.errors import BadQuery

FILTERS_MIN = 32
DISTINCT_COUNTS_MIN = 64
"""The numbers of calls from which an aggregation is rewritten.

One count takes about twice as long for each value. But with this many separate counts, eight
threads would exceed DuckDB's default memory limit.
"""

_PLACE, _VALUE, _COUNT, _COUNTS = (
    HIDDEN + name for name in ("place of value", "value", "distinct count", "distinct counts")
)
_IGNORING_NULLS = ("count", "count_star", "sum", "avg", "mean", "min", "max")


def rewrite_wide_aggregates(root: Node) -> Node:
    """Rewrite the aggregations that have many distinct counts or `FILTER` clauses."""
    fixed = find_nodes_before_state(root)

    def rewrite(node: Node, inputs: tuple[Node, ...]) -> Node:
        is_fixed = node in fixed
        node = node.over(*inputs)
        step = node.step
        if type(step) is not Aggregate or step.is_random:
            return node
        if _count_words(step, " FILTER (") >= FILTERS_MIN:
            results = {name: _replace_filters(result) for name, result in step.results.items()}
            step = replace(step, results=results)
            node = replace(node, step=step)
        if not has_many_distinct_counts(step) or is_fixed or node.schema is None:
            return node
        with suppress(BadQuery):  # A result may refer to another one that is computed elsewhere.
            narrow = _stack_distinct_counts(step, inputs[0])
            if narrow and narrow.schema is not None and narrow.schema.equals(node.schema):
                return narrow
        return node

    return rewrite_plan(root, rewrite)


def has_many_distinct_counts(step: Step) -> bool:
    """Return True for an aggregation whose distinct counts should become one."""
    if not isinstance(step, Aggregate):
        return False
    return _count_words(step, "count(DISTINCT ") >= DISTINCT_COUNTS_MIN


def _count_words(step: Aggregate, words: str) -> int:
    return sum(result.text.lower().count(words.lower()) for result in step.expressions)


def _replace_filters(result: Expression) -> Expression:
    """Rewrite `sum(x) FILTER (c)` as `sum(CASE WHEN c THEN x END)`, if `x` cannot fail."""

    def as_case(node: Tree) -> Tree | None:
        function = node.get("function_name", "").lower()
        if function not in _IGNORING_NULLS or not node["filter"] or node["schema"]:
            return None
        arguments = [argument["expression"] for argument in node["arguments"]] or [parse_tree("1")]
        if arguments[1:] or arguments[0]["class"] not in ("COLUMN_REF", "CONSTANT"):
            return None
        call = parse_tree(f"{function.removesuffix('_star')}(CASE WHEN true THEN 1 END)")
        checks = [{"when_expr": node["filter"], "then_expr": arguments[0]}]
        case = call["arguments"][0]["expression"] | {"case_checks": checks}
        options = {option: node[option] for option in ("distinct", "order_bys", "export_state")}
        return call | options | {"arguments": [{"name": "", "expression": case}]}

    return replace(result, text=tree_to_sql(replace_nodes(parse_tree(result.text), as_case)))


def _stack_distinct_counts(step: Aggregate, rows: Node) -> Node | None:
    """Return a plan with one distinct count, or None if the values' types do not allow it."""
    places: dict[str, int] = {}
    others: dict[str, Expression] = {}

    def read_count(node: Tree) -> Tree | None:
        if not _is_aggregate(node):
            return None
        if not node["distinct"]:
            name = f"{HIDDEN}count {len(others)}"
            others[name] = _parse(tree_to_sql(node), "count")
            return parse_tree(quoted(name))
        place = places.setdefault(describe_call(node).value, len(places))
        return parse_tree(f"coalesce({quoted(_COUNTS)}[{place + 1}], 0)")

    results = {key: column(key) for key in step.keys}
    for name, result in step.results.items():
        tree = parse_tree(result.text)
        if _only_counts(tree):
            results[name] = _parse(tree_to_sql(replace_nodes(tree, read_count)), name)
        else:  # Other aggregates could change their type on the way to a later step.
            others[name] = result
            results[name] = column(name)
    if len(places) < DISTINCT_COUNTS_MIN or rows.schema is None:
        return None
    kinds = find_types(planning_engine(), rows.schema, list(places))
    if not all(re.fullmatch(EXACT_TYPES, kind) for kind in kinds):
        return None
    groups = _list_counts(step.keys, list(places), rows)
    if others:
        groups = _combine(step.keys, groups, others, rows)
    return build_node(Project(results, keeps_others=False), groups)


def _is_aggregate(node: Tree) -> bool:
    return node.get("function_name", "").lower() in function_names("aggregate")


def _only_counts(tree: Tree) -> bool:
    """Return True if an expression has no aggregates, or only counts including a distinct one."""
    calls = list(filter(_is_aggregate, walk_tree(tree)))
    return (not calls or any(call["distinct"] for call in calls)) and all(
        call["function_name"].lower() in ("count", "count_star")
        and not (call["schema"] or call["export_state"])
        and (len(call["arguments"]) == 1 or not call["distinct"])
        for call in calls
    )


def _list_counts(keys: tuple[str, ...], values: Sequence[str], rows: Node) -> Node:
    """Return a plan with a row for each group, which has the list of its distinct counts."""
    # The empty string prevents DuckDB from encoding a short sort key as an integer.
    key = "if(({0}) IS NULL, NULL, create_sort_key({0}, 'ASC NULLS LAST', '', 'ASC NULLS LAST'))"
    cells = {
        **{name: column(name) for name in keys},
        _PLACE: _parse(f"unnest({list(range(len(values)))})", f"1 to {len(values)}"),
        _VALUE: _parse(f"unnest([{', '.join(map(key.format, values))}])", "each counted value"),
    }
    count = _parse(f"count(DISTINCT {quoted(_VALUE)})", "count(distinct value)")
    counts = _parse(f"list({quoted(_COUNT)} ORDER BY {quoted(_PLACE)})", "their list")
    node = build_node(Project(cells, keeps_others=False), rows)
    node = build_node(Aggregate((*keys, _PLACE), {_COUNT: count}, None), node)
    return build_node(Aggregate(keys, {_COUNTS: counts}, None), node)


def _combine(
    keys: tuple[str, ...], counts: Node, others: Mapping[str, Expression], rows: Node
) -> Node:
    """Add the other results to the row of each group. Unlike a join, this matches null keys."""
    both = build_node(Union(), counts, build_node(Aggregate(keys, others, None), rows))
    values = {name: _parse(f"any_value({quoted(name)})", name) for name in (_COUNTS, *others)}
    return build_node(Aggregate(keys, values, None), both)


def _parse(text: str, shown: str) -> Expression:
    """Parse generated SQL. `shown` replaces it in plans, since it may contain secret values."""
    return replace(expression(text, aggregates=True), shown=shown.removeprefix(HIDDEN))
