"""Planning for frequent keys and null keys in joins.

A job divides an oversized partition by its measured size (`spec/shuffle/sides.py`), which needs no
further stage. That is impossible if another step relies on the join's partitions, as an aggregate
by the join key does. Such a step therefore receives its own shuffle if a sample shows a frequent
key.
"""

from collections.abc import Iterator
from functools import cache

from peerdisco.dataset.plan.exchanges import Exchange
from peerdisco.dataset.plan.join_step import Join
from peerdisco.dataset.plan.nodes import Node
from peerdisco.dataset.plan.partitions import Partition
from peerdisco.dataset.plan.python_steps import Function
from peerdisco.dataset.plan.reshaping import Rename
from peerdisco.dataset.plan.sql_steps import Aggregate, Distinct, Project
from peerdisco.dataset.tables.schemas import lowercase_names
from peerdisco.spec.shuffle.sides import Divisible, Side, find_first_label


def list_sides(node: Node, number: int, *, keeps_partitions: bool) -> Iterator[Side]:
    """Yield the shuffled inputs of a join or a partitioned write.

    `number` must be unique within the stage. `keeps_partitions` is True if other steps in the same
    tasks rely on their partitions.
    """
    step = node.step
    for side, child in enumerate(node.inputs):
        if not (isinstance(child.step, Exchange) and child.step.keys):
            continue
        label = 0 if keeps_partitions else find_first_label(number, side)
        if isinstance(step, Partition) and label:
            yield Side(child.step.name, label, Divisible.ALL, spreads_nulls=False)
        elif isinstance(step, Join):
            # No later step relies on the partitions of an outer join.
            spreads = step.keeps_unmatched(side) and not (keeps_partitions and step.only_filters)
            if label or spreads:
                yield Side(child.step.name, label, _find_divisible_rows(step, side), spreads)


def _find_divisible_rows(step: Join, side: int) -> Divisible:
    needs_all_matches = step.keeps_unmatched(1 - side) or (
        side and (step.only_filters or step.asof)
    )
    if not needs_all_matches:
        return Divisible.ALL
    if step.where or step.asof:  # An equal key does not prove a match.
        return Divisible.NONE
    return Divisible.NEEDLESS_REPEATS if step.only_filters else Divisible.REPEATS


def has_frequent_key(node: Node) -> bool:
    """Return True if a node is a join for which a sample shows a key that is worth dividing."""
    step = node.step
    return isinstance(step, Join) and any(
        keys
        and _find_divisible_rows(step, side) is not Divisible.NONE
        and all(_is_frequent(child, key, step.keeps_unmatched(side)) for key in keys)
        for side, (child, keys) in enumerate(zip(node.inputs, step.keys, strict=True))
    )


def _is_frequent(rows: Node, key: str, counts_nulls: bool) -> bool:
    """Trace a column back to its sources, and return True if one has a frequent value in it."""

    @cache
    def visit(node: Node, name: str) -> bool:
        step = node.step
        if node.source:
            statistics = node.source.statistics
            return bool(statistics and statistics.has_frequent_value(name, counts_nulls))
        if isinstance(step, Aggregate | Distinct | Function):
            return False
        names = frozenset([name])
        if isinstance(step, Project | Rename):
            outputs = step.results if isinstance(step, Project) else step.names
            output = next((output for output in outputs if output.lower() == name), name)
            names = lowercase_names(step.origin(output).columns)
        inputs = node.inputs[:1] if isinstance(step, Join) and step.only_filters else node.inputs
        return any(all(visit(child, name) for name in sorted(names)) for child in inputs)

    return visit(rows, key.lower())
