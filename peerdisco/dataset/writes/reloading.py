"""Keeps the load of an interval from erasing an earlier load, and reports what it has changed.

Replacing an interval's rows assumes that the source still has all of them. If the source has
forgotten some, the new rows are fewer than the rows that they replace. A later part of the interval
could hide that loss, so the rows are counted only up to the newest row that is replaced.

A program that rebuilds a snapshot, such as today's open tickets, looks like such a load. If a
regular run has not used its interval's start, it therefore writes fewer rows and reports that,
provided that the write can be undone.

These rules are a safety net that cannot recognize every mistaken load. They are frozen, because
each change would either stop a working schedule or let another load erase rows.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable
from typing import NamedTuple

import pyarrow as pa

from peerdisco.client.cluster import Cluster
from peerdisco.client.runs.current import (
    Steps,
    collect_child_markers,
    current_attempt,
    current_run,
    has_interval,
    is_scheduled,
    read_recorded,
)
from peerdisco.client.runs.interval import find_bounds
from peerdisco.client.runs.rewrites import was_read
from peerdisco.client.table_ids import table_id
from peerdisco.client.warnings import warn
from peerdisco.dataset.plan.nodes import Node, walk
from peerdisco.dataset.plan.sql_steps import Filter
from peerdisco.dataset.sql.engine import literal, quoted
from peerdisco.dataset.sql.time_comparisons import find_interval_column
from peerdisco.dataset.writes.matching import Compute, aggregate
from peerdisco.dataset.writes.notices import describe_undo
from peerdisco.dataset.writes.request import Request
from peerdisco.errors import BadQuery
from peerdisco.spec.reports import run_logs
from peerdisco_common.plural import plural

_CHECK_START = "check whether the interval's start was used"


class Load(NamedTuple):
    """Describes a write that loads a run's interval.

    Attributes:
        column: The column of timestamps or dates that assigns rows to intervals.
        counted: The SQL condition for the replaced rows that must not be lost.
        is_inferred: Whether neither the write nor its query uses the interval's `contains`.
    """

    column: str
    counted: str = "true"
    is_inferred: bool = False


class Removal(NamedTuple):
    """The rows that a load replaces. If the new rows are fewer, `shrinkage` has the counts."""

    rows: int = 0
    shrinkage: str = ""


def find_load(request: Request, rows: Node, schema: pa.Schema) -> Load | None:
    """Return None unless a `replace_where` or `replace_partitions` loads a run's interval."""
    if column := find_interval_column(request.condition):
        return Load(column)
    filters = (node.step.condition for node in walk(rows) if isinstance(node.step, Filter))
    filtered = list(filter(None, map(find_interval_column, filters)))
    if request.condition:
        load = _infer_load(_find_time_field(request.condition.columns, schema))
        return load and load._replace(is_inferred=not filtered)
    field = _find_time_field([*filtered, *request.partition_by], schema)
    return Load(field.name) if field is not None and filtered else _infer_load(field)


def _infer_load(field: pa.Field | None) -> Load | None:
    """Describe the load of a program that uses its interval without `contains`.

    The interval's first day counts as a whole, because the column may contain only days. Earlier
    rows are not counted, because the write may be meant to expire them.
    """
    collect_child_markers()
    # Only a scheduled run records its use of the interval. Other runs are given one on purpose.
    is_used = Steps.current.has_marker(run_logs.INTERVAL_USED) if is_scheduled() else has_interval()
    if field is None or not is_used:
        return None
    start = find_bounds()[0]
    if start is None:
        return None
    start = start.replace(hour=0, minute=0, second=0, microsecond=0)
    has_zone = getattr(field.type, "tz", None)
    bound = f"TIMESTAMPTZ '{start}'" if has_zone else f"TIMESTAMP '{start.replace(tzinfo=None)}'"
    return Load(field.name, f"{quoted(field.name)} >= {bound}", is_inferred=True)


def _find_time_field(names: Iterable[str], schema: pa.Schema) -> pa.Field | None:
    times = {
        field.name.lower(): field
        for field in schema
        if pa.types.is_timestamp(field.type) or pa.types.is_date(field.type)
    }
    return next((times[name] for name in map(str.lower, names) if name in times), None)


def check_earlier_load_is_kept(
    request: Request, load: Load, old_rows: Node, new_rows: Node, compute: Compute
) -> Removal:
    """Count the `old_rows`, or raise BadQuery if too few new rows replace them."""
    column = quoted(load.column)
    totals = {
        "all": "count(*)",
        "rows": f"count(if({load.counted}, {column}, NULL))",
        "newest": f"max({column})::VARCHAR",
    }
    (old,) = compute(aggregate(old_rows, (), totals)).to_pylist()
    attempt = current_attempt()
    if not old["rows"] or request.allow_shrink or (attempt and attempt.allow_shrink):
        return Removal(old["all"])
    is_compared = f"{load.counted} AND {column} <= {literal(old['newest'])}"
    totals = {"all": "count(*)", "rows": f"count(if({is_compared}, 1, NULL))"}
    (new,) = compute(aggregate(new_rows, (), totals)).to_pylist()
    if new["rows"] >= old["rows"]:
        return Removal(old["all"])
    replaced = plural(old["rows"], "row")
    is_regular = attempt is not None and attempt.follows_success
    may_be_snapshot = is_regular and load.is_inferred and request.target.is_tag and new["all"]
    if may_be_snapshot and not _has_used_start(request):
        counts = f"had {replaced} to replace up to {old['newest']}, and now has {new['rows']:,}"
        return Removal(old["all"], f"{request.target} {counts}")
    Steps.current.add_marker(f"{run_logs.SHRINK}{request.target}")
    option = "--allow-shrink or allow_shrink=True" if is_scheduled() else "allow_shrink=True"
    raise BadQuery(
        f"{request.target} has {replaced} to replace up to {old['newest']}, "
        f"but the write brings only {new['rows']:,} for that period. Nothing was written. To keep "
        f"those rows, use mode='upsert'. To erase them, pass {option}"
    )


def _has_used_start(request: Request) -> bool:
    """Return True if the program may have selected its rows with the start of its interval."""

    def check() -> bool:
        collect_child_markers()
        return Steps.current.has_marker(run_logs.START_USED)

    # The answer is recorded, because a restarted run also has the markers that followed this write.
    if Steps.current.may_read(_CHECK_START):
        return read_recorded(_CHECK_START, request.target.tag, check)
    return check()


def report_load(cluster: Cluster, request: Request, job: str, removal: Removal, added: int) -> None:
    """Print the effect of an interval's write in the output of its run, and record it."""
    if not current_run():
        return
    counts = f"removed {plural(removal.rows, 'row')} and added {plural(added, 'row')}"
    report = f"The job {job} {counts} in {request.target}."
    print(report, file=sys.stderr)
    Steps.current.add_marker(run_logs.LOADED + report)
    if removal.shrinkage:
        undo = describe_undo(cluster, request.target.tag, job, is_guarded=True)
        report = f"{removal.shrinkage}. {undo}"
        print(f"{report}\nIf that is intended, pass allow_shrink=True to write.", file=sys.stderr)
        Steps.current.add_marker(run_logs.SHRUNK + report)
    if removal.rows and not request.allow_shrink and was_read(table_id(request.target.location)):
        warn(
            f"this run has read {request.target}, which already had rows of its interval. A "
            "balance that builds on those rows has counted them twice. Compute it only from the "
            "rows before the interval's start"
        )
