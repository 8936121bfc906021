"""Dynamic pruning: finds the scans that can skip data, based on the small side of a join.

    read calendar -> filter month = 3 -> small side -+-> join on day
    read sales -------------------------------------+

If the small side is empty, `sales` is not read. Otherwise, only those files and row groups are read
that may contain one of the broadcast days. The coordinator leaves out whole files
(`spec/inputs/pruning.py`), and tasks skip the rest (`execution/pruned_scans.py`).

Only plain Parquet is pruned, since skipped rows of other sources might have been bad records, or
have widened a type. The steps between the scan and the join must merely lose rows. They never
compute a value that they would not have computed otherwise, and so raise no new error.
"""

import enum
from collections.abc import Container, Iterator, Sequence
from dataclasses import replace
from functools import cache
from typing import TYPE_CHECKING, Any

import pyarrow as pa

from peerdisco.dataset.plan.exchanges import Exchange, LargeSide, SmallSide
from peerdisco.dataset.plan.join_step import Join
from peerdisco.dataset.plan.nodes import Consumers, Node, find_consumers, walk
from peerdisco.dataset.plan.programs import KeyPair, PrunedScan
from peerdisco.dataset.plan.python_steps import Limit, Read, Union
from peerdisco.dataset.plan.reshaping import Drop, Rename, Unnest, find_input_column
from peerdisco.dataset.plan.sorting import SortByColumns
from peerdisco.dataset.plan.sql_steps import (
    Aggregate,
    Arrange,
    Distinct,
    Filter,
    PartialAggregate,
    Project,
    Sort,
    Window,
)
from peerdisco.dataset.plan.windows import Numbering
from peerdisco.dataset.tables.join_keys import key_kind, list_keys
from peerdisco.dataset.tables.schemas import conformed, find_field
from peerdisco.errors import BadQuery
from peerdisco.spec.inputs.pruning import encode_files, find_mark
from peerdisco.spec.messages.stage_messages import Pruning

if TYPE_CHECKING:
    from peerdisco.dataset.plan.stages.lowering import PhysicalPlan, Stage
    from peerdisco.dataset.sources.source import Source


class _Loss(enum.IntEnum):
    """Which of a node's rows can be dropped without changing the query's result."""

    NONE = 0
    ALL_OR_NONE = 1
    ANY = 2


def add_pruning(plan: PhysicalPlan) -> None:
    """Tell the stages of a plan which of their scans each join can prune."""
    consumers = find_consumers(plan.root)
    names: dict[Node, str] = {
        node: node.name for node in walk(plan.root) if _is_prunable(plan, node)
    }
    optional = {name for scan, name in names.items() if _is_optional(scan, consumers)}
    for join in consumers if names else ():
        sides = (
            side for side, child in enumerate(join.inputs) if isinstance(child.step, LargeSide)
        )
        large = next(sides, None)
        if large is None or not isinstance(join.step, Join) or join.step.keeps_unmatched(large):
            continue
        step = join.inputs[large].step
        assert isinstance(step, LargeSide)
        small = join.inputs[1 - large]
        keys: dict[str, list[KeyPair]] = {
            names[scan]: [] for scan in _find_needless_nodes(small, consumers) if scan in names
        }
        if step.limits.rows is not None and not small.inputs[0].is_inferring:
            for scan, pair in _find_key_columns(join.inputs[large], step, consumers):
                if names.get(scan) in keys and pair[1] in _stored(plan, names[scan]).names:
                    keys[names[scan]].append(pair)
        scans = [(name, step.limits, tuple(pairs)) for name, pairs in keys.items()]
        _tell_stages(plan, step, scans, optional)


def _is_prunable(plan: PhysicalPlan, node: Any) -> bool:
    # A sample depends on the positions of the rows.
    is_whole_scan = isinstance(node.step, Read) and not node.step.draws
    return is_whole_scan and plan.reads[node.name].is_plain_parquet


def _is_optional(node: Node, consumers: Consumers) -> bool:
    """Return True if a scan without rows would only leave a join's small side empty.

    An empty small side has nothing to send.
    """
    while len(consumers[node]) == 1 and not isinstance(node.step, SmallSide):
        (consumer,) = consumers[node]
        if not _allow_loss(consumer, consumer.inputs.index(node), _Loss.ALL_OR_NONE):
            return False
        node = consumer
    return isinstance(node.step, SmallSide)


def _stored(plan: PhysicalPlan, name: str) -> pa.Schema:
    source = plan.reads[name].source
    assert source is not None
    return source.stored


def _tell_stages(
    plan: PhysicalPlan, large: LargeSide, scans: Sequence[PrunedScan], optional: Container[str]
) -> None:
    used: dict[PrunedScan, None] = {}
    for stage in plan.stages[large.measured + 1 :]:
        own = [scan for scan in scans if scan[0] in stage.program.inputs]
        used |= dict.fromkeys(own)
        _change_program(stage, pruned=(*stage.program.pruned, *own))
    if not used:
        return
    files = []
    marked: dict[tuple[str, str], None] = {}
    for name, _, pairs in used:
        source = plan.reads[name].source
        assert source is not None
        for key, column, kind in pairs:
            marks = _mark_files(source, column, key)
            if marks:
                files.append((name, encode_files(marks)))
                marked[key, kind] = None
    limits = large.limits
    stage = plan.stages[large.measured]
    sizes = limits.rows_name, limits.keys_name
    inputs = tuple(name for name, _, _ in used)
    dropped = tuple(name for name in inputs if name in optional)
    stage.prunings.append(Pruning(sizes, inputs, tuple(files), dropped))
    # After a broadcast, an earlier stage than planned may compute the small side.
    for stage in plan.stages[: large.measured + 1] if marked else ():
        steps = (node.step for node in stage.program.operators)
        if any(isinstance(step, SmallSide) and step.limits == limits for step in steps):
            own_keys = ((limits.name, key, kind) for key, kind in marked)
            _change_program(stage, marked=(*stage.program.marked, *own_keys))


def _change_program(stage: Stage, **changes: Any) -> None:
    stage.program = replace(stage.program, **changes)


def _mark_files(source: Source, column: str, key: str) -> dict[str, int]:
    """Map each file's name to the bit for its partition value in the bitmap of join keys."""
    assert source.stored is not None
    schema = pa.schema([source.stored.field(column)])

    @cache
    def find_bit(value: Any) -> int | None:
        try:
            keys = list_keys(conformed(pa.table({column: pa.repeat(value, 1)}), schema).columns)
        except BadQuery:  # A task will report it.
            return None
        return None if keys is None else find_mark(key, keys[0] if keys else None)

    folders = source.folders.items()
    bits = {name: find_bit(values[column]) for name, values in folders if column in values}
    return {name: bit for name, bit in bits.items() if bit is not None}


def _find_needless_nodes(small: Node, consumers: Consumers) -> Iterator[Node]:
    """Yield the nodes whose rows cannot matter if the node `small` has no rows."""
    empty = {small}
    unmatched = set()
    for node in consumers:
        for side, child in enumerate(node.inputs):
            if child in empty and _allow_loss(node, side, _Loss.ALL_OR_NONE):
                empty.add(node)
                if isinstance(node.step, Join):
                    unmatched.add((node, 1 - side))
    losses: dict[Node, _Loss] = {}
    for node in reversed(list(consumers)):
        own = losses.get(node, _Loss.NONE)
        if own:
            yield node
        for side, child in enumerate(node.inputs):
            loss = _Loss.ANY if (node, side) in unmatched else _allow_loss(node, side, own)
            losses[child] = min(loss, losses.get(child, _Loss.ANY))


def _allow_loss(node: Node, side: int, allowed: _Loss) -> _Loss:
    """Return which rows of an input can be dropped without changing the query's result.

    `allowed` states which of the node's own rows can be dropped.
    """
    step = node.step
    whole = min(allowed, _Loss.ALL_OR_NONE)
    match step:
        case Exchange() | Filter() | Project() | Rename() | Drop() | Arrange() | Unnest():
            return allowed
        case Join() if not step.keeps_unmatched(1 - side):
            return whole if step.asof and side else allowed
        case Union() if allowed is _Loss.ANY:
            return allowed
        case Aggregate(keys=keys) | PartialAggregate(whole=Aggregate(keys=keys)) if keys:
            return whole
        case Distinct() | Window() | Numbering() | Sort() | SortByColumns() | Limit():
            return whole
    return _Loss.NONE


def _find_key_columns(
    large: Node, step: LargeSide, consumers: Consumers
) -> Iterator[tuple[Node, KeyPair]]:
    """Yield the scans with a column that must equal a key of the join's small side."""
    for key, other_key in zip(step.keys or (), step.other_keys, strict=True):
        kind = _find_kind(large, key)
        for scan, column in _trace_column(large, key.lower(), kind, consumers) if kind else ():
            yield scan, (other_key, column, kind)


def _trace_column(
    node: Node, name: str, kind: str, consumers: Consumers
) -> Iterator[tuple[Node, str]]:
    """Trace a node's column back to the scans that it is copied from without a cast.

    Yields each scan with the column's name in that scan.
    """
    step = node.step
    if len(consumers[node]) > 1 or _find_kind(node, name) != kind:
        return
    if isinstance(step, Read):
        yield node, find_field(node.schema, name).name
        return
    if isinstance(step, Union) and _may_widen(node):
        return
    for side, column in _list_input_columns(node, name):
        if _allow_loss(node, side, _Loss.ANY) is _Loss.ANY:
            yield from _trace_column(node.inputs[side], column.lower(), kind, consumers)


def _list_input_columns(node: Node, name: str) -> list[tuple[int, str]]:
    """Return the input columns that have the same value as one of a node's output columns.

    Each is a pair of the input's index and the column's name.
    """
    step = node.step
    if isinstance(step, Join):
        if node.inputs[0].schema is None or step.how in ("right", "full"):
            return []
        side = 0 if name in node.inputs[0].names else 1
        if side and (step.suffix or step.how != "inner"):
            return []
        if _may_widen(node.inputs[side]):
            return [(side, name)]
        pairs = zip(step.keys[side], step.keys[1 - side], strict=True)
        return [(side, name), *((1 - side, equal) for key, equal in pairs if key.lower() == name)]
    if isinstance(step, Exchange | Filter | Arrange | Union):
        return [(side, name) for side in range(len(node.inputs))]
    column = find_input_column(step, name)
    return [] if column is None else [(0, column)]


def _may_widen(node: Node) -> bool:
    """Return True if a node's column types may still be widened at run time.

    For example, an integer column could become a float column, which compares inexactly.
    """
    return any(upstream.is_guessed for upstream in walk(node))


def _find_kind(node: Node, name: str) -> str:
    return key_kind(find_field(node.schema, name).type) if name.lower() in node.names else ""
