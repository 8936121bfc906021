"""Keeps the load of an interval from erasing an earlier load, and reports what it has changed.

`replace_where` assumes that the source still has all rows of the interval. If the source has
forgotten some, the new rows are fewer than the rows that they replace. A later part of the interval
could hide that loss, so the rows are counted only up to the newest row that is replaced.
"""

from __future__ import annotations

import sys

from peerdisco.client.runs.current import Steps, current_attempt, current_run
from peerdisco.dataset.plan.nodes import Node
from peerdisco.dataset.sql.engine import literal, quoted
from peerdisco.dataset.writes.matching import Compute, aggregate
from peerdisco.dataset.writes.request import Request
from peerdisco.errors import BadQuery
from peerdisco.spec import run_logs
from peerdisco.spec.write_target import WriteTarget
from peerdisco_common.plural import plural


def check_earlier_load_is_kept(
    request: Request, column: str, old_rows: Node, new_rows: Node, compute: Compute
) -> int:
    """Return the number of `old_rows`, or raise BadQuery if too few new rows replace them.

    `column` contains the timestamps that the write's condition compares with the interval.
    """
    totals = {"rows": "count(*)", "newest": f"max({quoted(column)})::VARCHAR"}
    (old,) = compute(aggregate(old_rows, (), totals)).to_pylist()
    removed: int = old["rows"]
    attempt = current_attempt()
    if old["newest"] is None or request.allow_shrink or (attempt and attempt.allow_shrink):
        return removed
    is_later = f"{quoted(column)} > {literal(old['newest'])}"
    totals = {"rows": f"count(if({is_later}, NULL, 1))"}
    (new,) = compute(aggregate(new_rows, (), totals)).to_pylist()
    if new["rows"] >= removed:
        return removed
    Steps.current.add_marker(f"{run_logs.SHRINK}{request.target}")
    option = "--allow-shrink" if attempt and attempt.schedule else "allow_shrink=True"
    raise BadQuery(
        f"{request.target} has {plural(removed, 'row')} of this interval up to {old['newest']}, "
        f"but the write brings only {new['rows']:,} for that period. Nothing was written. If the "
        f"source drops old rows, use mode='upsert'. To remove the rows, pass {option}"
    )


def report_load(target: WriteTarget, job: str, removed: int, added: int) -> None:
    """Print the effect of an interval's write in the output of its run, and record it."""
    if current_run():
        counts = f"removed {plural(removed, 'row')} and added {plural(added, 'row')}"
        report = f"The job {job} {counts} in {target}."
        print(report, file=sys.stderr)
        Steps.current.add_marker(run_logs.LOADED + report)
