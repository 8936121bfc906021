"""Warnings about writes that succeed, but may not do what the user intended."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

import pyarrow as pa

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadInput, BadJob
from peerdisco.client.jobs.output import parts_in
from peerdisco.client.resolve import Peer, connect
from peerdisco.client.tagging.tagnames import default_token
from peerdisco.client.warnings import warn
from peerdisco.dataflow.columns.folders import decode_note
from peerdisco.dataset.execution.folders import Layout
from peerdisco.dataset.sources.listing import Listing
from peerdisco.dataset.tables.evolution import missing_columns
from peerdisco.dataset.writes.request import Request
from peerdisco.errors import CommError
from peerdisco.spec.table_changes import APPEND, REPLACE, parse_part_path
from peerdisco.spec.writing.write_target import WriteTarget


def warn_if_temporary(request: Request, peer: Peer) -> None:
    """Warn if a write adds to a tag on the embedded node, which disappears at program exit."""
    if request.mode != REPLACE and request.target.is_tag and connect(peer).ends_with_us:
        warn(
            f"no cluster was found, so {request.target} disappears when this program exits. To "
            "keep the table, start a node with `peerdisco`, or write to a folder (file:///...)"
        )


def warn_of_missing_columns(target: WriteTarget, layout: Layout, rows: pa.Schema) -> None:
    """Warn if the new rows lack columns of the table."""
    missing = missing_columns(decode_note(layout.target)[0], rows) if layout.target else []
    if missing:
        warn(
            f"the rows lack {', '.join(map(repr, missing))}, which {target} has. The "
            "missing values are written as nulls"
        )


def warn_if_later_parts_stay(
    cluster: Cluster, request: Request, listings: Sequence[Listing]
) -> None:
    """Warn that writing an old version back to its table does not remove newer rows."""
    if not listings or any(listing.version is None for listing in listings):
        return
    version = listings[0].version
    if parts_in(cluster, request.target).keys() - listings[0].paths:
        warn(
            f"the query reads version {version} of {request.target}, so its write does not remove "
            "rows that were added later. To restore that version, run: "
            f"peerdisco ddfs revert {request.target.tag} {version}"
        )


def may_have_forgotten_mode(cluster: Cluster, request: Request) -> bool:
    """Return True if a write without an explicit `mode` would replace a table built by appends."""
    if request.is_mode_given:
        return False
    try:
        parts = [part for part in map(parse_part_path, parts_in(cluster, request.target)) if part]
    except (BadInput, BadJob):  # perhaps only the nodes can list the folder
        return False
    if len({part.mark for part in parts}) > 1:
        return True
    if not (request.target.is_tag and parts and parts[0].write):
        return False
    history = cluster.tag_history(request.target.tag, token=default_token(write=False))
    return any(event.what == APPEND and event.entries for event in history.events)


def warn_of_replacement(cluster: Cluster, target: WriteTarget, job: str) -> None:
    """Warn that a write has replaced a table built by appends, and explain how to undo it."""
    undo = describe_undo(cluster, target.tag, job) if target.is_tag else "Folders have no undo"
    warn(
        f"{target} was built by appends, and this write has replaced its rows, because the "
        "default mode is 'replace'. Pass mode='append' to add rows, or mode='replace' to replace "
        f"them without this warning. {undo}"
    )


def describe_undo(cluster: Cluster, tag: str, job: str, *, is_guarded: bool = False) -> str:
    """Return a sentence with the command that undoes a job's write to a tag.

    If `is_guarded` is set, the command fails instead of also undoing any later write.
    """
    command = f"To undo the write, run: peerdisco ddfs revert {tag}"
    with suppress(CommError):  # the write has succeeded, and must not seem to have failed
        events = cluster.tag_history(tag, token=default_token(write=False)).events
        # The history does not name an inline job, whose change is the latest replacement.
        job_events = [event for event in events if event.job == job]
        job_events = job_events or [event for event in events if event.what == REPLACE]
        before = next(
            (event for event in events if job_events and event.version < job_events[0].version),
            None,
        )
        if before is not None and before.readable:
            guard = f" --if-version {job_events[0].version}" if is_guarded else ""
            return f"{command} {before.version}{guard}"
        if before is not None:
            return f"The earlier version was not kept; see `peerdisco ddfs history {tag}`"
    return f"To undo the write, see: peerdisco ddfs history {tag}" if is_guarded else command
