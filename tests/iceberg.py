"""Iceberg tables in a SQLite catalog, and delete files, which pyiceberg cannot write itself."""

import uuid
from contextlib import contextmanager
from unittest.mock import patch

import pyarrow as pa
from pyarrow import parquet
from pyiceberg.catalog.sql import SqlCatalog
from pyiceberg.manifest import (
    DataFile,
    DataFileContent,
    FileFormat,
    ManifestContent,
    ManifestWriterV2,
)
from pyiceberg.typedef import Record
from pyiceberg.utils.concurrent import ExecutorFactory


@contextmanager
def open_catalog(folder, warehouse, **properties):
    catalog = SqlCatalog(
        "lake", uri=f"sqlite:///{folder}/lake.db", warehouse=warehouse, **properties
    )
    catalog.create_namespace("shop")
    try:
        yield catalog
    finally:
        catalog.close()
        ExecutorFactory.get_or_create().shutdown()
        ExecutorFactory._instance = None


def commit_file(table, rows, content=DataFileContent.DATA, **facts):
    """Add a Parquet file without statistics."""
    path = f"{table.location()}/data/{uuid.uuid4()}.parquet"
    with table.io.new_output(path).create() as output:
        parquet.write_table(rows, output)
    file = DataFile.from_args(
        content=content,
        file_path=path,
        record_count=len(rows),
        file_size_in_bytes=len(table.io.new_input(path)),
        **{"file_format": FileFormat.PARQUET, "partition": Record(), **facts},
    )
    file.spec_id = table.spec().spec_id
    kind = ManifestContent.DATA if content == DataFileContent.DATA else ManifestContent.DELETES
    with (
        patch.object(ManifestWriterV2, "content", lambda _: kind),
        table.transaction() as transaction,
        transaction.update_snapshot().fast_append() as append,
    ):
        append.append_data_file(file)


def delete_positions(table, positions):
    """Delete rows of the table's newest data file."""
    file = next(iter(table.scan().plan_files())).file
    rows = pa.table({"file_path": [file.file_path] * len(positions), "pos": positions})
    commit_file(table, rows, DataFileContent.POSITION_DELETES, partition=file.partition)
