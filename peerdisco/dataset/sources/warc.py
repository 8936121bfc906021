"""The format `warc`: one row for each record of a web archive."""

from collections.abc import Iterator
from dataclasses import replace
from importlib.util import find_spec
from typing import Any, BinaryIO

import pyarrow as pa

from peerdisco.client.errors import BadInput
from peerdisco.dataflow.reader_kinds import ReaderKind, reads
from peerdisco.dataset.plan.python_steps import Read
from peerdisco.dataset.sources import decoding
from peerdisco.dataset.sources.source import Source
from peerdisco.functions.readers import BATCH_ROWS, warc_reader
from peerdisco.program.libraries import WARC_LIBRARIES
from peerdisco.spec.running_task import RUNNING

BATCH_BYTES = 4 << 20
"""A batch ends with the record that takes it beyond this size."""
SCHEMA = pa.schema(
    {
        "url": pa.string(),
        "date": pa.timestamp("us", "UTC"),
        "type": pa.string(),
        "status": pa.int64(),
        "content_type": pa.string(),
        "payload": pa.binary(),
    }
)


def warc_source(source: Source) -> Source:
    """Return the source with the reader of web archives. Raises BadInput."""
    if not all(map(find_spec, WARC_LIBRARIES)):
        raise BadInput(
            f"{source.name} is a web archive, which needs the libraries "
            f"{' and '.join(WARC_LIBRARIES)} on this machine and on the nodes: pip install "
            "'.[warc]' in your clone of peerdisco"
        )
    if source.encoding:
        raise BadInput("the payloads of a web archive are bytes, so it takes no encoding=")
    read = Read(decoding.tables, False, SCHEMA)
    return replace(
        source,
        read=read,
        reader=warc_tables,
        schema=SCHEMA,
        encoding=None,
        libraries=WARC_LIBRARIES,
    )


@reads(ReaderKind.STORED)
def warc_tables(fd: BinaryIO, _size: int, url: str, _params: object) -> Iterator[pa.RecordBatch]:
    """Yield the records of a file in batches, and at least one batch. Raises BadRow."""
    bytes_max = min(BATCH_BYTES, RUNNING.batch_limits.bytes_max or BATCH_BYTES)
    rows: list[dict[str, Any]] = []
    size = 0
    for row in warc_reader(fd, url=url):
        if size >= bytes_max or len(rows) == BATCH_ROWS:
            yield pa.RecordBatch.from_pylist(rows, SCHEMA)
            rows, size = [], 0
        rows.append(row)
        size += sum(len(row[name] or "") for name in ("url", "type", "content_type", "payload"))
    yield pa.RecordBatch.from_pylist(rows, SCHEMA)
