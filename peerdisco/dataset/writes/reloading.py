"""Keeps the load of an interval from erasing an earlier load, and reports what it has changed.

A `replace_where` with the interval's `contains` removes exactly the rows of its interval. That
assumes that the source still has all of them. If the source has forgotten some, the new rows are
fewer than the rows that they replace. A later part of the interval could hide that loss, so the
rows are counted only up to the newest row that is replaced.

Nothing shows whether any other `replace_where`, or a `replace_partitions`, removes only the rows of
its interval. Such a write may therefore remove only the rows that the same run has written.
"""

import re
import sys
from collections.abc import Iterable
from datetime import UTC

import pyarrow as pa

from peerdisco.client.jobs.inputs import identify_tables
from peerdisco.client.runs.interval import find_bounds
from peerdisco.client.steps.current import (
    Steps,
    current_attempt,
    current_run,
    is_scheduled,
    uses_interval,
)
from peerdisco.client.steps.rewrites import was_read
from peerdisco.client.table_ids import table_id
from peerdisco.client.warnings import warn
from peerdisco.dataset.plan.binding import build_node
from peerdisco.dataset.plan.nodes import Node, walk
from peerdisco.dataset.plan.sql_steps import Filter
from peerdisco.dataset.sources.listing import as_url
from peerdisco.dataset.sql.conditions import implied_bounds
from peerdisco.dataset.sql.engine import literal, quoted
from peerdisco.dataset.sql.expressions import Expression, expression
from peerdisco.dataset.sql.time_comparisons import find_interval_column
from peerdisco.dataset.writes.matching import Compute, aggregate
from peerdisco.dataset.writes.request import Request
from peerdisco.errors import BadQuery
from peerdisco.spec.reports import run_logs
from peerdisco.spec.table_changes import PartName
from peerdisco.spec.writing.written_output import mark_of
from peerdisco_common.plural import plural

_own_marks: set[str] = set()
"""The jobs of this run whose parts contain no earlier rows. A restarted run notes them again."""


def note_own_rows(job: str) -> None:
    """Note that the parts of a job contain only rows that this run has computed."""
    if current_run():
        _own_marks.add(mark_of(job))


def has_only_own_rows(parts: Iterable[PartName]) -> bool:
    """Return True if this run has written all rows in some parts of a table."""
    return all(part.mark in _own_marks for part in parts)


def is_filtered_by_interval(rows: Node) -> bool:
    """Return True if a query selects rows with `run_interval().contains`."""
    return any(
        (node.source is not None and node.source.is_interval)
        or (isinstance(node.step, Filter) and find_interval_column(node.step.condition))
        for node in walk(rows)
    )


def list_whole_tables(rows: Node) -> set[str]:
    """Return the IDs of the tables that a query reads.

    The set also contains "" if the query has other input, or selects rows by a day since that on
    which the run's interval begins.
    """
    tables = set()
    for node in walk(rows):
        source = node.source
        if source is None:
            tables |= {""} if _selects_recent_rows(node) else set()
        else:
            inputs = source.anchored_inputs if source.is_files else ()
            tables |= source.whole_tables or set(identify_tables(map(as_url, inputs))) or {""}
    return tables


def _selects_recent_rows(node: Node) -> bool:
    start = find_bounds()[0]
    if start is None or not isinstance(node.step, Filter) or node.schema is None:
        return False
    first_day = min(start.date(), start.astimezone(UTC).date()).isoformat()
    bounds = implied_bounds(node.step.condition, node.schema)
    upper_bounds = " ".join(str(bound) for _, operator, bound in bounds if "<" in operator)
    mentioned, harmless = (
        [day for day in re.findall(r"\d{4}-\d\d-\d\d", text) if day >= first_day]
        for text in (node.step.condition.text, upper_bounds)
    )
    return len(mentioned) > len(harmless)


def check_counts(
    request: Request, column: str, old_rows: Node, new_rows: Node, compute: Compute
) -> int:
    """Count the `old_rows` of an interval, or raise BadQuery if too few new rows replace them."""
    name = quoted(column)
    totals = {"all": "count(*)", "rows": f"count({name})", "newest": f"max({name})::VARCHAR"}
    (old,) = compute(aggregate(old_rows, (), totals)).to_pylist()
    if not old["rows"] or _may_shrink(request):
        return int(old["all"])
    totals = {"rows": f"count(if({name} <= {literal(old['newest'])}, 1, NULL))"}
    (new,) = compute(aggregate(new_rows, (), totals)).to_pylist()
    if new["rows"] >= old["rows"]:
        return int(old["all"])
    raise _refuse(
        request,
        f"{request.target} has {plural(old['rows'], 'row')} to replace up to {old['newest']}, "
        f"but the write brings only {new['rows']:,} for that period",
        "use mode='upsert'",
    )


def check_rows_are_own(
    request: Request, parts: Iterable[PartName], old_rows: Node, compute: Compute
) -> int:
    """Count the `old_rows` in some parts, or raise BadQuery if this run did not write them."""
    count = _count(old_rows, compute)
    if count and not (_may_shrink(request) or has_only_own_rows(parts)):
        raise _refuse(
            request,
            f"the write would remove {plural(count, 'row')} of an earlier load from "
            f"{request.target}",
            "pass run_interval().contains(COLUMN) as replace_where",
        )
    return count


def is_empty_load(condition: Expression, old_rows: Node, compute: Compute) -> bool:
    """Return True if a `replace_where` without new rows selects a day of the run's interval.

    An empty source looks like a deletion, but only a load has a lower bound on its time.
    """
    start = find_bounds()[0]
    schema = old_rows.schema
    if start is None or schema is None:
        return False
    first_day = start.replace(hour=0, minute=0, second=0, microsecond=0)
    for column, operator, _ in implied_bounds(condition, schema):
        column_type = schema.field(column).type
        is_time = pa.types.is_timestamp(column_type) or pa.types.is_date(column_type)
        if is_time and operator in ("=", ">", ">="):
            has_zone = getattr(column_type, "tz", None)
            bound = f"TIMESTAMPTZ '{first_day}'" if has_zone else f"TIMESTAMP '{first_day.date()}'"
            is_recent = Filter(expression(f"{quoted(column)} >= {bound}"))
            return _count(build_node(is_recent, old_rows), compute) > 0
    return False


def is_guarded_load(request: Request) -> bool:
    """Return True if a write that replaces some rows falls under the rules of this module."""
    return bool(find_interval_column(request.condition)) or uses_interval()


def _count(rows: Node, compute: Compute) -> int:
    (totals,) = compute(aggregate(rows, (), {"rows": "count(*)"})).to_pylist()
    return int(totals["rows"])


def _may_shrink(request: Request) -> bool:
    attempt = current_attempt()
    return request.allow_shrink or (attempt is not None and attempt.allow_shrink)


def _refuse(request: Request, loss: str, way_to_keep: str) -> BadQuery:
    Steps.current.add_marker(f"{run_logs.SHRINK}{request.target}")
    option = "--allow-shrink or allow_shrink=True" if is_scheduled() else "allow_shrink=True"
    return BadQuery(
        f"{loss}. Nothing was written. To erase those rows, pass {option}. To keep them, "
        f"{way_to_keep}"
    )


def report_load(request: Request, job: str, removed: int, added: int) -> None:
    """Print the effect of an interval's write in the output of its run, and record it."""
    if not current_run():
        return
    counts = f"removed {plural(removed, 'row')} and added {plural(added, 'row')}"
    report = f"The job {job} {counts} in {request.target}."
    print(report, file=sys.stderr)
    Steps.current.add_marker(run_logs.LOADED + report)
    if removed and not request.allow_shrink and was_read(table_id(request.target.location)):
        warn(
            f"this run has read {request.target}, which already had rows of its interval. A "
            "balance that builds on those rows has counted them twice. Compute it only from the "
            "rows before the interval's start"
        )
