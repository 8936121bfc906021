"""Warnings about writes that succeed, but may not do what the user intended."""

from collections.abc import Sequence

import pyarrow as pa

from peerdisco.client.cluster import Cluster
from peerdisco.client.jobs.output import parts_in
from peerdisco.client.warnings import warn
from peerdisco.dataflow.columns.folders import decode_note
from peerdisco.dataset.execution.folders import Layout
from peerdisco.dataset.sources.listing import Listing
from peerdisco.dataset.tables.evolution import missing_columns
from peerdisco.dataset.writes.request import Request
from peerdisco.spec.writing.write_target import WriteTarget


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
