"""Plans `unnest`, including the columns that hold each element's position in its list.

DuckDB unnests all lists of one SELECT side by side, so a position is just a further list.
"""

from collections.abc import Mapping

from peerdisco.dataset.plan.nodes import Node
from peerdisco.dataset.plan.order import has_order
from peerdisco.dataset.plan.sql_steps import Ties
from peerdisco.dataset.query.grammar import refuse
from peerdisco.dataset.query.planning.nodes import columns_of
from peerdisco.dataset.query.planning.numbering import add_numbering
from peerdisco.dataset.query.planning.steps import StepBuilder
from peerdisco.dataset.query.relations import Columns, Unnesting
from peerdisco.dataset.query.trees import (
    arguments_of,
    call,
    function_of,
    reference,
    template,
    unnests,
)
from peerdisco.dataset.sql.expressions import (
    Tree,
    function_names,
    is_random_tree,
    replace_nodes,
    walk_tree,
)

_LISTS = {
    ("unnest", 1): "$1",
    ("unlist", 1): "$1",
    ("generate_subscripts", 2): "generate_series(1, array_length($1, $2))",
    ("regexp_split_to_table", 2): "string_split_regex($1, $2)",
}
"""The list that a function unnests, by the function's name and its number of arguments."""


def plan_unnesting(
    steps: StepBuilder,
    node: Node,
    unnesting: Unnesting,
    results: Mapping[str, Tree],
    wanted: Columns,
) -> Node:
    """Add the steps that unnest lists and compute the `results` columns.

    The columns `position` and `ordinality` are computed too, if they are wanted.
    """
    indexes = [name for name in (unnesting.position, unnesting.ordinality) if name in wanted]
    if not indexes:
        return steps.extend(node, results)
    node, results = _draw_lists(steps, node, results)
    lists = _find_lists(results)
    if lists is None:
        if unnesting.ordinality in wanted:
            refuse("WITH ORDINALITY for a nested or recursive unnest", "write unnest(flatten(x))")
        # The elements of one input row are adjacent, and a shuffle keeps them in order.
        is_apart = unnesting.row_number in columns_of(node) and not has_order(node)
        keys = [unnesting.row_number] if is_apart else []
        node = steps.narrow(steps.extend(node, results), wanted)
        return add_numbering(node, unnesting.position, keys, Ties.BY_PLACE)
    length = call("greatest", (template("len($1)", items) for items in lists))
    index = template("unnest(generate_series(1, $1))", length)
    return steps.extend(node, {**results, **dict.fromkeys(indexes, index)})


def _find_lists(results: Mapping[str, Tree]) -> list[Tree] | None:
    """Return the lists that expressions unnest, or None if they unnest several levels."""
    lists = []
    for node in walk_tree(list(results.values())):
        if function_of(node) in function_names("unnest"):
            arguments = arguments_of(node)
            text = _LISTS.get((function_of(node), len(arguments)))
            if text is None or any(map(unnests, arguments)):
                return None
            lists.append(template(text, *arguments))
    return lists


def _draw_lists(
    steps: StepBuilder, node: Node, results: Mapping[str, Tree]
) -> tuple[Node, Mapping[str, Tree]]:
    """Compute random lists in a separate step before they are unnested.

    Each list is used twice, for its elements and its length, so it must be evaluated only once.
    """
    drawn = {}

    def draw(tree: Tree) -> Tree | None:
        if function_of(tree) not in function_names("unnest") or not is_random_tree(tree):
            return None
        items, *options = arguments_of(tree)
        name = steps.names.allocate_for(items)
        drawn[name] = items
        return call(function_of(tree), [reference(name), *options])

    results = {name: replace_nodes(tree, draw) for name, tree in results.items()}
    return steps.extend(node, drawn), results
