"""Applies the check of `reloading.py` to a run that loads its interval with `replace_partitions`.

The new rows determine which partitions are replaced, so they are stored first, as in a merge.
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from peerdisco.client.job import Job
from peerdisco.client.resolve import Peer
from peerdisco.dataflow.columns.folders import decode_note, folder_of
from peerdisco.dataset.building import build_read
from peerdisco.dataset.execution.running import Run
from peerdisco.dataset.plan.binding import build_node
from peerdisco.dataset.plan.nodes import Node
from peerdisco.dataset.plan.sql_steps import Sort
from peerdisco.dataset.writes.jobs import WriteJobs
from peerdisco.dataset.writes.matching import Compute, aggregate
from peerdisco.dataset.writes.merging import read_staged
from peerdisco.dataset.writes.reloading import check_rows_are_own, report_load
from peerdisco.dataset.writes.request import Request
from peerdisco.dataset.writes.table import Table
from peerdisco.spec.table_changes import in_partitions


def load_partitions(
    rows: Node,
    peer: Peer,
    request: Request,
    options: Mapping[str, Any],
    write: Callable[[Run, Node], Job],
) -> Job:
    """Replace partitions by calling `write`, unless that would erase an earlier load."""
    run = Run(peer, options)
    table = Table(run.cluster, request.target)
    table.check_partitioning(request.partition_by)
    if not table.paths_with_rows:
        return write(run, rows)

    jobs = WriteJobs(peer, request.mode, options)
    compute = partial(jobs.compute, "-check")
    staged = jobs.stage(rows)
    layout, _ = table.plan_change(request, staged.schema)
    schema, _ = decode_note(layout.note(staged.schema, has_rows=False))
    new_rows = read_staged(staged, schema, layout)
    removed = 0
    if paths := _list_replaced_parts(table, new_rows, compute):
        parts = [table.parts[path] for path in paths]
        old_rows = build_read(table.source(paths, table.schema))
        removed = check_rows_are_own(request, parts, old_rows, compute)
    stored = build_read(staged.source())
    job = write(
        jobs.run(), build_node(rows.step, stored) if isinstance(rows.step, Sort) else stored
    )
    report_load(request, job.name, removed, len(staged.rows()))
    return jobs.finish(job, staged)


def _list_replaced_parts(table: Table, new_rows: Node, compute: Compute) -> list[str]:
    keys = compute(aggregate(new_rows, table.partition_by, {"number of rows": "count(*)"}))
    written = [
        "/".join(folder_of(name, keys[name][row]) for name in table.partition_by)
        for row in range(len(keys))
    ]
    replaced = in_partitions((part.folder for part in table.parts.values()), written)
    return [path for path in table.paths_with_rows if table.parts[path].folder in replaced]
