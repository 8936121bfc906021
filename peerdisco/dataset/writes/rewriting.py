"""Lists the writes that are safe to repeat, although the run has read their target.

`peerdisco/client/steps/rewrites.py` explains why every other such write can hold a schedule.
"""

from pathlib import Path

from peerdisco.client.steps.rewrites import was_read
from peerdisco.client.table_ids import is_within, table_id
from peerdisco.dataset.plan.nodes import Node, walk
from peerdisco.dataset.plan.python_steps import Read, Settle, Tabulate, Union
from peerdisco.dataset.plan.repartitioning import Repartition
from peerdisco.dataset.plan.reshaping import Drop, Rename
from peerdisco.dataset.plan.sql_steps import (
    EVERY,
    Arrange,
    Distinct,
    Filter,
    Project,
    Sort,
    Step,
)
from peerdisco.dataset.sources.listing import as_url
from peerdisco.dataset.sql.expressions import Expression, names_a_column, parse_tree
from peerdisco.dataset.sql.time_comparisons import find_interval_column
from peerdisco.dataset.writes.request import Request
from peerdisco.spec.table_changes import REPLACE


def is_rewrite(rows: Node, request: Request) -> bool:
    """Return True if a run has read the write's target, and the write may be unsafe to repeat."""
    table = table_id(request.target.location)
    return was_read(table) and not (
        _is_compaction(rows, table, request.mode)
        or _replaces_interval(rows, table, request)
        or is_distinct(rows, table)
    )


def reads_only(rows: Node, table: str) -> bool:
    """Return True if a query has no other input than the current files of a table."""
    return all(_compare_inputs(node, table) == {True} for node in walk(rows) if node.source)


def is_distinct(rows: Node, table: str) -> bool:
    """Return True if a query ends by removing duplicate rows, and a repetition finds them again."""
    while rows.inputs and (_only_moves_rows(rows.step) or _only_renames(rows)):
        rows = rows.inputs[0]
    if not (isinstance(rows.step, Distinct) and rows.step.keys == EVERY):
        return False
    if not all(map(_repeats_its_rows, walk(rows))):
        return False
    copies = _find_copies(rows, table)
    if not copies:  # The program may have computed its items from the table.
        return all(node.source.is_files for node in walk(rows) if node.source)
    return all(node in copies for node in walk(rows) if copies.intersection(node.inputs))


def may_compute_values(rows: Node) -> bool:
    """Return True unless a query only selects from the stored rows and columns of its inputs."""
    return not all(_repeats_its_rows(node) and _keeps_values(node.step) for node in walk(rows))


def _repeats_its_rows(node: Node) -> bool:
    """Return True if a step only reads, unites, filters, sorts, deduplicates, renames or casts.

    The run after a failure covers a longer interval. Any other step could then compute different
    rows from the same events, such as larger totals, which `distinct` would not remove.
    """
    step = node.step
    if node.source is not None and node.source.may_hide_totals:
        return False
    if isinstance(step, Read):
        return not step.draws
    if step.is_random:
        return False
    if isinstance(step, Project):
        return all(map(_is_column_or_cast, step.results.values()))
    return isinstance(step, Rename | Drop) or _keeps_values(step)


def _is_column_or_cast(result: Expression) -> bool:
    tree = parse_tree(result.text)
    while tree["class"] == "CAST":
        tree = tree["child"]
    return names_a_column(tree)


def _is_compaction(rows: Node, table: str, mode: str) -> bool:
    # In the other modes, a filter only selects the part of the table that is compacted.
    return reads_only(rows, table) and all(
        _only_moves_rows(node.step) or (isinstance(node.step, Filter) and mode != REPLACE)
        for node in walk(rows)
    )


def _replaces_interval(rows: Node, table: str, request: Request) -> bool:
    if find_interval_column(request.condition) is None:
        return False
    has_old_rows = rows in _find_copies(rows, table)
    # A repetition would update the table's own rows twice, or add the new rows to them twice.
    return has_old_rows if reads_only(rows, table) else not has_old_rows


def _find_copies(rows: Node, table: str) -> set[Node]:
    """Return the nodes of a query whose output contains unchanged rows of a table."""
    copies: set[Node] = set()
    for node in walk(rows):
        listings = node.source.listings if node.source else ()
        is_listed = any(listing.table == table for listing in listings)
        is_copy = copies.intersection(node.inputs) and _keeps_values(node.step)
        if is_copy or is_listed or True in _compare_inputs(node, table):
            copies.add(node)
    return copies


def _compare_inputs(node: Node, table: str) -> set[bool]:
    """Return whether each input of a node's source lies within a table."""
    inputs = node.source.anchored_inputs if node.source and node.source.is_files else ()
    return {
        isinstance(entry, str | Path) and is_within(table_id(str(as_url(entry))), table)
        for entry in inputs
    }


def _only_renames(node: Node) -> bool:
    """Return True for a projection that keeps every column, like the last step of a SQL query."""
    has_same_width = len(node.schema or ()) == len(node.inputs[0].schema or ())
    return isinstance(node.step, Project) and _keeps_values(node.step) and has_same_width


def _keeps_values(step: Step) -> bool:
    if isinstance(step, Project):
        return all(result.is_column for result in step.results.values())
    return isinstance(step, Filter | Union | Distinct) or _only_moves_rows(step)


def _only_moves_rows(step: Step) -> bool:
    if isinstance(step, Sort):
        return step.count is None
    return isinstance(step, Read | Tabulate | Settle | Arrange | Repartition)
