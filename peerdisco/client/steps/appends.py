"""Records a scheduled run's appends and rewrites in its journal, before they can take effect.

If the run fails, its schedule reads these markers to decide whether the next run would double rows.
Next: `peerdisco/node/schedules/outcomes.py`.
"""

from collections.abc import Callable

from peerdisco.client.errors import Refused
from peerdisco.client.steps.current import Steps, collect_child_markers, current_attempt
from peerdisco.client.steps.rewrites import is_rewrite
from peerdisco.client.table_ids import is_within, table_id
from peerdisco.messages import JobSpec, TableChange
from peerdisco.spec.reports import run_logs
from peerdisco.spec.reports.run_logs import TableAppend
from peerdisco.spec.table_changes import APPEND
from peerdisco.spec.writing.written_output import shown
from peerdisco_common.urls import tag_url

_added_to: set[str] = set()
"""The tables to which this run has added. A restarted run notes them again."""


def note_addition(location: str) -> None:
    """Note that this run adds to a table, which therefore has the rows of earlier runs too."""
    if current_attempt():
        _added_to.add(table_id(location))


def has_added_to(table: str) -> bool:
    """Return True if `note_addition` was called for the table with this `table_id`."""
    return table in _added_to


def announce_job(spec: JobSpec) -> None:
    """Record in the run's journal that a job is about to append or rewrite rows, if it does so."""
    change = spec.output_change or TableChange()
    if not (spec.output or change.database_table):  # The job only prepares the rows of a write.
        return
    is_append = change.mode == APPEND or change.keeps_all_rows
    if not (is_append or is_rewrite(spec.output)):
        return
    append = TableAppend(
        table=change.database_table or shown(spec.output),
        job=spec.name,
        is_database=bool(change.database_table),
        is_repeatable=is_append and change.is_repeatable,
        is_rewrite=not is_append,
    )
    _announce(append)


def announce_file(path: str) -> None:
    """Record in the run's journal that the program is about to rewrite a file, if it does so."""
    attempt = current_attempt()
    table = table_id(path)
    # The run's own folder is discarded when the run ends.
    if attempt and is_rewrite(path) and not is_within(table, attempt.folder):
        _announce(TableAppend(table, is_rewrite=True))


def change_tag[T](tag: str, operation: str, send: Callable[[], T], *, is_append: bool) -> T:
    """Record in the run's journal any append to a tag or rewrite of a tag, and then call `send`."""
    if not (is_append or is_rewrite(tag_url(tag))):
        return send()
    _announce(TableAppend(tag_url(tag), operation=operation, is_rewrite=not is_append))
    try:
        return send()
    except Refused:
        Steps.current.add_marker(run_logs.REFUSED + operation)
        raise


def _announce(append: TableAppend) -> None:
    collect_child_markers()
    Steps.current.add_marker(append.marker)
