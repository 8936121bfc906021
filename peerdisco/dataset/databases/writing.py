"""The jobs behind `Dataset.write_sql`. Only the last job changes the database.

1. `NAME-check` logs in, and checks the table and the privileges before any work is done.
2. `NAME-rows` computes the rows and stores them in the cluster.
3. `NAME` loads them in one transaction; see `postgres/loading.py`.

The write's ID is the name of its `NAME-rows` job. A resumed write keeps the earlier ID, and a
restarted run reattaches to the same job, so the database recognizes both.
"""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any

import msgspec
import pyarrow as pa
from msgspec.structs import replace

from peerdisco.client.errors import BadJob
from peerdisco.client.job import Job
from peerdisco.client.jobs.side_results import values_of_job
from peerdisco.client.resolve import Peer
from peerdisco.client.simulating import check_allowed, check_write
from peerdisco.client.steps.current import current_run
from peerdisco.client.steps.rewrites import classified_write
from peerdisco.client.warnings import warn
from peerdisco.dataset.databases.address import Secret
from peerdisco.dataset.databases.jobs import run_database_job
from peerdisco.dataset.databases.lineage import identify_table, is_repeatable
from peerdisco.dataset.databases.read_tables import was_target_read
from peerdisco.dataset.databases.target import TableReport, Target
from peerdisco.dataset.plan.nodes import Node, has_unsampled_column
from peerdisco.dataset.sources import decoding
from peerdisco.dataset.tables.schemas import conformed, visible_names
from peerdisco.dataset.writes.csv_strings import read_as_strings, select_inferred_columns
from peerdisco.dataset.writes.jobs import WriteJobs
from peerdisco.dataset.writes.json_documents import (
    has_null_members,
    keep_documents,
    keep_long_decimals,
    list_inferred_structs,
)
from peerdisco.dataset.writes.repeating import check_first_append
from peerdisco.dataset.writes.rewriting import is_distinct
from peerdisco.functions.task import put
from peerdisco.spec.table_changes import UPSERT

REPEATED_KEY = "repeated"
REPORT_KEY = "report"
MERGED_KEY = "merged"

_own_tables: set[str] = set()
"""The tables whose rows this run has all written. A restarted run notes them again."""


def write_to_database(rows: Node, peer: Peer, target: Target, options: Mapping[str, Any]) -> Job:
    """Write a query's rows to a PostgreSQL table, and return the job that loaded them."""
    _check_simulation_allows(target)
    if options.get("runner") and current_run():
        raise BadJob(
            f"a restart of this run would write {target} twice. Remove runner='inline' from the job"
        )
    options = {
        **options,
        "name": options.get("name") or "write_sql",
        "peer": options.get("peer") or peer,
    }
    jobs = WriteJobs(peer, target.mode, options)
    description = f"{target.mode} in the PostgreSQL table {target}"
    expected = _check_columns(target, None if has_unsampled_column(rows) else rows.schema)
    check = run_database_job(
        "check",
        description,
        WriteTask(target, expected, None),
        target.address,
        {**options, "name": jobs.name("-check")},
        change=jobs.label,
    )
    encoded, *_ = values_of_job(check, REPORT_KEY)
    report = msgspec.json.decode(encoded, type=TableReport)
    jobs.discard(check.name)
    _warn_of_similar_tables(target, report)
    _check_first_append(rows, target, report)
    rows = read_as_strings(
        rows, lambda inferred: [name for name in report.text_columns if name.lower() in inferred]
    )
    exact_columns = (*report.json_columns, *report.numeric_columns)
    rows = keep_long_decimals(rows, exact_columns, report.float_columns)
    rows = keep_documents(rows, report.json_columns)
    staged = jobs.stage(rows)
    earlier = (*jobs.earlier, staged.job.name)
    schema = _check_columns(target, staged.schema)
    task = WriteTask(
        target,
        schema,
        earlier[0],
        select_inferred_columns(rows, schema.names),
        list_inferred_structs(rows, schema, report.json_columns),
    )
    change = replace(
        jobs.label,
        earlier=earlier,
        database_table=str(target),
        is_repeatable=is_repeatable(rows, target),
    )
    table = identify_table(target.address, target.path)
    is_rewrite = was_target_read(target, report) and not is_distinct(rows, table)
    with classified_write(is_rewrite=is_rewrite):
        job = run_database_job(
            "write",
            description,
            task,
            target.address,
            options,
            staged.urls,
            change,
            jobs.query_times,
        )
    if jobs.earlier and values_of_job(job, REPEATED_KEY):
        warn(f"the resumed write to {target} had already been committed, so it was not repeated")
    if task.inferred_structs:
        _warn_of_merged_keys(target, job)
    return jobs.finish(job, staged)


def _check_first_append(rows: Node, target: Target, report: TableReport) -> None:
    """Raise BadQuery if a schedule's first run would append all history to earlier rows."""
    table = identify_table(target.address, target.path)
    if report.has_rows and table not in _own_tables and not is_repeatable(rows, target):
        check_first_append(str(target))
    if current_run() and target.mode != UPSERT and not report.has_rows:
        _own_tables.add(table)


def _check_simulation_allows(target: Target) -> None:
    if isinstance(target.address, Secret):
        check_allowed("write", f"secret:{target.address.name}")
    else:
        check_write(target.address)


def _warn_of_merged_keys(target: Target, job: Job) -> None:
    for name in values_of_job(job, MERGED_KEY):
        warn(
            f"if dictionaries in the column {name.decode()!r} were merged into its struct type, "
            f"{target} has received null for each key that a dictionary lacked. To keep their own "
            "keys, convert the dictionaries with json.dumps where they are created. If the nulls "
            "are intended, convert the column with to_json"
        )


def _warn_of_similar_tables(target: Target, report: TableReport) -> None:
    for other in report.similar_tables:
        warn(
            f"write_sql will create the table {target.path[-1]!r}, although the table {other!r} "
            f"exists. Names are case-sensitive, so pass {other!r} to write to that table"
        )


def _check_columns(target: Target, schema: pa.Schema | None) -> pa.Schema:
    """Validate and return the columns to write. There are none if the schema is unknown."""
    columns = pa.schema([] if schema is None else map(schema.field, visible_names(schema)))
    target.check_columns(columns)
    return columns


@dataclass(frozen=True)
class WriteTask:
    """The task that loads rows into a table. Without a `write_id`, it only checks the table."""

    target: Target
    schema: pa.Schema
    write_id: str | None
    inferred_columns: tuple[str, ...] = ()
    inferred_structs: tuple[str, ...] = ()

    def __call__(self, _interface: Any, _state: None, _label: int, records: Any) -> None:
        from peerdisco.dataset.databases.postgres import loading

        if self.write_id is None:
            put(REPORT_KEY, msgspec.json.encode(loading.check_write(self.target, self.schema)))
            return
        tables = (conformed(table, self.schema) for table in decoding.tables(iter(records)))
        is_new = loading.write_once(
            self.target,
            self.schema,
            self._report_merged_keys(tables),
            self.write_id,
            inferred_columns=self.inferred_columns,
        )
        if not is_new:
            put(REPEATED_KEY, b"yes")

    def _report_merged_keys(self, tables: Iterable[pa.Table]) -> Iterator[pa.Table]:
        """Yield the tables unchanged, and report the first inferred struct with a null field.

        The name of that column is published for the client.
        """
        suspects = self.inferred_structs
        for table in tables:
            for name in suspects:
                if any(map(has_null_members, table[name].chunks)):
                    put(MERGED_KEY, name.encode())
                    suspects = ()
                    break
            yield table
