"""Planning of ROLLUP, CUBE and GROUPING SETS.

Each row is repeated once per set, with null for the keys that the set omits, and one aggregation
computes all sets. If the aggregates can be merged, the rows are grouped by all keys first, so that
only those groups are repeated. The empty set is computed apart, since it has a row for no input.
"""

from collections.abc import Mapping

from peerdisco.dataset.plan.nodes import Node
from peerdisco.dataset.plan.python_steps import Union
from peerdisco.dataset.query.grammar import refuse
from peerdisco.dataset.query.planning.nodes import add_step
from peerdisco.dataset.query.planning.steps import StepBuilder
from peerdisco.dataset.query.relations import Columns, GroupingSets
from peerdisco.dataset.query.trees import arguments_of, function_of, reference, template
from peerdisco.dataset.sql.expressions import Tree, is_random_tree

_MERGES = {
    "sum": "sum($1)",
    "min": "min($1)",
    "max": "max($1)",
    "count": "coalesce(sum($1), 0)::BIGINT",
    "count_star": "coalesce(sum($1), 0)::BIGINT",
    "avg": "sum($1)::DOUBLE / sum($2)",
}
"""How to compute each aggregate from the results for smaller groups."""


def plan_grouping_sets(
    steps: StepBuilder, rows: Node, grouping: GroupingSets, calls: Mapping[str, Tree]
) -> Node:
    """Compute the aggregate `calls` for every grouping set."""
    if any(map(is_random_tree, calls.values())):
        refuse("a random aggregate with grouping sets", "compute the random value in a subquery")
    if all(_can_merge(steps, rows, call) for call in calls.values()):
        parts, calls = _split_calls(steps, rows, calls)
        rows = steps.aggregate(rows, grouping.keys, parts)
    sets = dict(enumerate(grouping.sets, 1))
    keyed = {number: keys for number, keys in sets.items() if keys}
    empty = [number for number in sets if number not in keyed]
    branches = []
    if keyed:
        branches.append(_aggregate_sets(steps, rows, grouping, keyed, calls))
    if empty:
        total = steps.aggregate(rows, [], calls)
        branches.append(steps.extend(total, {grouping.set_column: template(f"unnest({empty})")}))
    # The union fills the keys of the total with nulls.
    return add_step(Union(), *branches) if len(branches) > 1 else branches[0]


def _can_merge(steps: StepBuilder, rows: Node, call: Tree) -> bool:
    function = function_of(call)
    if function not in _MERGES or call["distinct"] or len(call["arguments"]) > 1:
        return False
    return function != "avg" or steps.sql_types(rows, [call]) == ["DOUBLE"]


def _split_calls(
    steps: StepBuilder, rows: Node, calls: Mapping[str, Tree]
) -> tuple[dict[str, Tree], dict[str, Tree]]:
    """Return the aggregates for the finest groups, and the aggregates that merge their results."""
    parts: dict[str, Tree] = {}
    merges = {}
    for name, call in calls.items():
        needed = _split_average(steps, rows, call) if function_of(call) == "avg" else [call]
        named = {steps.names.allocate_for(part): part for part in needed}
        parts |= named
        merges[name] = template(_MERGES[function_of(call)], *named)
    return parts, merges


def _split_average(steps: StepBuilder, rows: Node, call: Tree) -> list[Tree]:
    total = template("sum($1)", *arguments_of(call)) | {"filter": call["filter"]}
    count = template("count($1)", *arguments_of(call)) | {"filter": call["filter"]}
    if steps.sql_types(rows, [total]) == ["HUGEINT"]:  # It might not fit into a stored BIGINT.
        total = template("$1 * 1::DECIMAL(38, 0)", total)
    return [total, count]


def _aggregate_sets(
    steps: StepBuilder,
    rows: Node,
    grouping: GroupingSets,
    sets: Mapping[int, Columns],
    calls: Mapping[str, Tree],
) -> Node:
    set_column = grouping.set_column
    masked = []
    for key in grouping.keys:
        numbers = [str(number) for number, keys in sets.items() if key in keys]
        mask = f"CASE WHEN $1 IN ({', '.join(numbers)}) THEN $2 END"
        is_in_all = len(numbers) == len(sets)
        masked.append(reference(key) if is_in_all else template(mask, set_column, key))
    repeated = steps.extend(rows, {set_column: template(f"unnest({list(sets)})")})
    repeated, keys = steps.as_columns(repeated, masked)
    groups = steps.aggregate(repeated, [*keys, set_column], calls)
    results = dict(zip(grouping.keys, map(reference, keys), strict=True))
    return steps.select(groups, results | {name: reference(name) for name in (*calls, set_column)})
