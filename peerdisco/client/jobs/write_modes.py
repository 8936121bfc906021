"""Applies the `mode` of a job's `output`, and checks writes without a mode before they run.

Next: `peerdisco/spec/writing/output_guards.py`, whose rules the job's commit applies too.
"""

from collections.abc import Collection, Sequence
from contextlib import suppress
from typing import Any

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadInput, BadJob
from peerdisco.client.jobs.output import last_write_of, parts_in
from peerdisco.client.steps.appends import has_added_to
from peerdisco.client.steps.current import peeking, uses_interval
from peerdisco.client.table_ids import is_within, table_id
from peerdisco.messages import TableChange
from peerdisco.spec.table_changes import APPEND, REPLACE, parse_part_path
from peerdisco.spec.wire_versions import Feature
from peerdisco.spec.writing import output_guards
from peerdisco.spec.writing.write_target import WriteTarget
from peerdisco.spec.writing.written_output import PARQUET, is_tag
from peerdisco.stores.urls import open_store
from peerdisco_common.urls import blob_id


def choose_guard(tables: Collection[str]) -> str:
    """Return the `output_guard` of a write without a mode that reads these tables.

    Any other input is represented by a string that is no `table_id`.
    """
    is_complete = bool(tables) and all(map(has_added_to, tables))
    return output_guards.TABLE if is_complete or not uses_interval() else output_guards.ROWS


def check_guard(cluster: Cluster, target: WriteTarget, guard: str, *, is_partitioned: bool) -> None:
    """Raise Refusal if it is already certain that the commit would refuse a write."""
    try:
        paths = parts_in(cluster, target)
    except BadInput, BadJob:  # Perhaps only the nodes can list the folder.
        return
    if paths:
        new = None if is_partitioned else ()
        output_guards.check(guard, paths, new, last_write_of(cluster, target))


def plan_write(
    cluster: Cluster, values: dict[str, Any], tables: set[str], files: set[str]
) -> dict[str, Any]:
    """Return the internal options by which a job obeys its `mode`.

    `tables` identifies the inputs that the user has named, and `files` those that they stand for.
    Raises BadJob if the job cannot write its output in that mode.
    """
    target = WriteTarget.parse(values["output"])
    table = table_id(target.location)
    reads_target = any(is_within(location, table) for location in tables | files)
    with peeking():
        if values.get("mode") == APPEND:
            return _plan_append(cluster, target, values["output_format"])
        if "mode" in values:
            rewrite = TableChange(REPLACE, wire=Feature.SAFE_WRITES.since)
            return {"output_change": rewrite} if reads_target else {}
        if reads_target:
            raise BadJob(f"cannot write {target}: {output_guards.READS_TARGET}")
        guard = choose_guard(files if all(map(is_tag, files)) else tables)
        try:
            check_guard(cluster, target, guard, is_partitioned=False)
        except output_guards.Refusal as refusal:
            raise BadJob(f"cannot write {target}: {refusal}") from None
    return {"output_guard": guard}


def _plan_append(cluster: Cluster, target: WriteTarget, form: str) -> dict[str, Any]:
    places = parts_in(cluster, target)
    parts = {path: part for path in places if (part := parse_part_path(path))}
    if form != PARQUET or not all(path.endswith(PARQUET) for path in parts):
        raise BadJob(
            f"cannot append to {target}: only Parquet says which types its columns have. Write "
            "the table with output_format='parquet', or use a separate output for each job"
        )
    import pyarrow as pa

    from peerdisco.dataflow.writing.parquet import encode_shape

    # Files of the same kind have the same columns. Those of a job without records have no types.
    samples = {part.kind: path for path, part in parts.items()}
    schemas = (_read_schema(cluster, target, path, places[path]) for path in samples.values())
    typed = [schema for schema in schemas if set(schema.types) != {pa.null()}]
    marks = tuple(sorted({part.mark for part in parts.values()}))
    options: dict[str, Any] = {"output_change": TableChange(APPEND, checked=marks or None)}
    if not any(part.folder for part in parts.values()):
        with suppress(pa.ArrowException):
            if typed:
                options["output_shape"] = encode_shape(pa.unify_schemas(typed).empty_table())
            return options
    raise BadJob(
        f"a job cannot append to {target}, which has partitions or files with different types. "
        "Write to another output, and append that with read(OTHER).write(TABLE, mode='append')"
    )


def _read_schema(cluster: Cluster, target: WriteTarget, path: str, urls: Sequence[str]) -> Any:
    from pyarrow import parquet

    if not target.is_tag:
        with open_store(target.location).open(path) as file:
            return parquet.read_schema(file)
    with cluster.open_blob(blob_id(urls[0])) as blob:
        blob.allow_seeking()
        return parquet.read_schema(blob)
