"""Detects whether a later run of a schedule would duplicate the rows of a write."""

from collections.abc import Sequence
from dataclasses import replace

from peerdisco.client.cluster import Cluster
from peerdisco.client.steps.current import current_attempt, is_scheduled, uses_interval
from peerdisco.client.table_ids import table_id
from peerdisco.dataset.execution.running import pin_listings
from peerdisco.dataset.plan.join_step import Join
from peerdisco.dataset.plan.nodes import Node, walk
from peerdisco.dataset.plan.partitions import Partition
from peerdisco.dataset.plan.python_steps import Union
from peerdisco.dataset.plan.sql_steps import Filter, Sort
from peerdisco.dataset.sources.listing import Listing
from peerdisco.errors import BadQuery
from peerdisco.spec.writing.write_target import WriteTarget


def is_repeatable(rows: Node, cluster: Cluster, target: WriteTarget) -> bool:
    """Return True if a scheduled append filters its rows by what the target already contains.

    Such an append can be repeated without duplicating rows.
    """
    if not is_scheduled():  # Only a schedule needs the answer, which takes a listing.
        return False
    return is_filtered_by(
        pin_listings(rows, cluster, target.location)[0], table_id(target.location)
    )


def is_filtered_by(rows: Node, table: str) -> bool:
    """Return True if a query uses a table's current rows to filter out rows of its result.

    A query that only looks up values in the table, such as its highest ID, excludes nothing.
    """
    for node in walk(rows):
        listings = node.source.listings if node.source else ()
        if any(listing.has_filtered and listing.table == table for listing in listings):
            return True
        step = node.step
        is_selective_join = isinstance(step, Join) and (step.how == "anti" or bool(step.where))
        if is_selective_join or isinstance(step, Filter):
            sources = [_reads(leaf, table) for leaf in walk(node) if leaf.source]
            if any(sources) and not all(sources):
                return True
    return False


def note_filters(rows: Node, listings: Sequence[Listing]) -> Sequence[Listing]:
    """Record which tables filter a query, before `persist` hides how its rows were computed."""
    if not is_scheduled():
        return listings
    return [
        replace(listing, has_filtered=is_filtered_by(rows, listing.table)) for listing in listings
    ]


def keeps_all_rows(rows: Node, target: WriteTarget) -> bool:
    """Return True if a scheduled run replaces a table with `read(target).union(new_rows)`.

    The listings of `rows` must already be pinned.
    """
    while isinstance(rows.step, Sort | Partition):
        rows = rows.inputs[0]
    if not (is_scheduled() and isinstance(rows.step, Union)):
        return False
    readers = [branch for branch in rows.inputs if _reads(branch, table_id(target.location))]
    return len(readers) == 1 and readers[0].source is not None


def check_first_append(target: str) -> None:
    """Raise BadQuery if this is a schedule's first run, whose interval covers all history.

    Call this before appending to a table that has rows which the run did not write.
    """
    attempt = current_attempt()
    if attempt is not None and attempt.schedule and not attempt.since and uses_interval():
        raise BadQuery(
            f"the run's interval has no start, so this append could double the rows that {target} "
            "already has. Nothing was written. Set a start with `peerdisco schedule add --replace "
            "--since TIME`"
        )


def _reads(rows: Node, table: str) -> bool:
    listings = (listing for node in walk(rows) if node.source for listing in node.source.listings)
    return any(listing.table == table and listing.version is None for listing in listings)
