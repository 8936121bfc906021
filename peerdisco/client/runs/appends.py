"""Records a scheduled run's appends in its journal, before they can take effect.

If the run fails, its schedule reads these markers to decide whether the next run would double rows.
Next: `peerdisco/node/schedules/outcomes.py`.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

from peerdisco.client.errors import Refused
from peerdisco.client.runs.current import INTERVAL_FILE, Steps, current_attempt
from peerdisco.messages import JobSpec
from peerdisco.spec import run_logs
from peerdisco.spec.run_logs import TableAppend
from peerdisco.spec.table_changes import APPEND
from peerdisco.spec.written_output import shown
from peerdisco_common.urls import tag_url

T = TypeVar("T")


def announce_job(spec: JobSpec) -> None:
    """Record in the run's journal that a job is about to append rows, if it does so."""
    change = spec.output_change
    if change is None or not (change.mode == APPEND or change.keeps_all_rows):
        return
    if not (spec.output or change.database_table):  # The job only prepares the rows of a write.
        return
    append = TableAppend(
        table=change.database_table or shown(spec.output),
        job=spec.name,
        is_database=bool(change.database_table),
        is_repeatable=change.is_repeatable,
    )
    _announce(append)


def append_to_tag(tag: str, operation: str, send: Callable[[], T]) -> T:
    """Record in the run's journal that the program will append to a tag, and then call `send`."""
    _announce(TableAppend(tag_url(tag), operation=operation))
    try:
        return send()
    except Refused:
        Steps.current.add_marker(run_logs.REFUSED + operation)
        raise


def _announce(append: TableAppend) -> None:
    attempt = current_attempt()
    if attempt is not None and Path(attempt.folder, INTERVAL_FILE).exists():
        Steps.current.add_marker(run_logs.INTERVAL_USED)
    Steps.current.add_marker(append.marker)
