"""Partitions, combines, spills and merges the records that tasks keep on disk.

Pure code on `Files`: no asyncio, no clock, no network, no knowledge of jobs. Clients need
`read_records`; the worker uses all of it. Start with `record_stream.py` and `formats.py`.
"""

from peerdisco.dataflow.batches import read_batches
from peerdisco.dataflow.errors import BadRecord, CorruptRecords, UnsafeRecord
from peerdisco.dataflow.files import Files
from peerdisco.dataflow.keys import default_partition
from peerdisco.dataflow.record_stream import Batch, RecordWriter
from peerdisco.dataflow.records import chain_reader, read_records
from peerdisco.dataflow.segments import Segment

__all__ = [
    "read_records",
    "chain_reader",
    "RecordWriter",
    "Batch",
    "read_batches",
    "default_partition",
    "Segment",
    "Files",
    "BadRecord",
    "CorruptRecords",
    "UnsafeRecord",
]
