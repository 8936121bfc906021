"""Record streams, ours and Disco's, give what was written or raise their own errors.

No mutation passes a checksum. So the first byte of an input says which layer the rest is, and the
layers around it are added here.
"""

import io
import pickle
import struct
import warnings
import zlib
from compression import zstd
from contextlib import suppress
from importlib.util import find_spec
from itertools import islice

from peerdisco.dataflow import disco_stream, record_stream
from peerdisco.dataflow.errors import CorruptRecords, UnsafeRecord
from peerdisco.dataflow.record_stream import Batch, RecordWriter
from peerdisco.dataflow.records import read_records
from tests.fuzz.inputs import Choices, arriving, noise, until_error
from tests.fuzz.memory import limit_pickle

RECORDS_READ_MAX = 1000
"""A few bytes may rightly count any number of equal records."""
BATCH = Batch(["a", "b", ("c", 1)], [1, None, [2.5]], [1, 2, 1])
HAS_ARROW = find_spec("pyarrow") is not None

limit_pickle()


def whole_file(choices):
    read(choices.rest())


def stored_batch(choices):
    check_frame(record_stream._BATCH, choices.below(256), choices.rest())


def pickled_batch(choices):
    records, pickled = choices.below(256), choices.rest()
    check_frame(record_stream._BATCH, records, zstd.compress(pickled))


def any_columns(choices):
    columns = [list(column) for column in BATCH]
    for _ in range(choices.below(4)):
        choices.replace_part(columns, choices.value())
    records = BATCH.records
    with suppress(TypeError, ValueError, IndexError, OverflowError):
        records = int(sum(columns[2])) % 2**64
    check_frame(record_stream._BATCH, records, zstd.compress(pickle.dumps(tuple(columns))))


def stored_table(choices):
    if HAS_ARROW:
        check_frame(record_stream.TABLE, choices.below(256), choices.rest())


def disco_hunk(choices):
    pickles = choices.rest()
    head = struct.pack("<BBIQ", disco_stream.VERSION, 0, zlib.crc32(pickles), len(pickles))
    read(head + pickles)


def round_trip(choices):
    file, records = io.BytesIO(), []
    writer = RecordWriter(file)
    for pairs in choices.some(lambda: choices.some(lambda: pair(choices), 5), 3):
        counts = [1 + choices.below(3) for _ in pairs] if choices.below(2) else None
        writer.write(Batch([key for key, _ in pairs], [value for _, value in pairs], counts))
        for index, one in enumerate(pairs):
            records += [one] * (counts[index] if counts else 1)
    writer.finish()
    data = file.getvalue()
    check_written(data, records, choices)
    assert read(data[: choices.below(len(data))])[1], "a truncated stream looks complete"


def disco_round_trip(choices):
    file, records = io.BytesIO(), choices.some(lambda: pair(choices), 8)
    writer = disco_stream.DiscoWriter(file, hunk_bytes=choices.below(100))
    for record in records:
        writer.write(record)
    writer.close()
    check_written(file.getvalue(), records, choices)


LAYERS = (
    *(whole_file, stored_batch, pickled_batch, any_columns),
    *(stored_table, disco_hunk, round_trip, disco_round_trip),
)


def seeds():
    def seed(layer, *parts):
        return bytes([LAYERS.index(layer)]) + b"".join(parts)

    pickled, records = record_stream.dumps_columns(BATCH), bytes([BATCH.records])
    stored = zstd.compress(pickled)
    yield seed(whole_file, stream_of(record_stream._BATCH, BATCH.records, stored))
    yield seed(stored_batch, records, stored)
    yield seed(pickled_batch, records, pickled)
    file = io.BytesIO()
    writer = disco_stream.DiscoWriter(file)
    for record in (b"a line\n", ("key", [1, 2.5]), {"a": None}):
        writer.write(record)
    writer.close()
    yield seed(whole_file, file.getvalue())
    hunk = zlib.decompressobj().decompress(file.getvalue()[disco_stream.HEAD_BYTES :])
    yield seed(disco_hunk, hunk)
    for layer in (any_columns, round_trip, disco_round_trip):
        yield from (seed(layer, data) for data in noise(4, 200))
    for table in tables():
        yield seed(stored_table, bytes([table.records]), table.data[record_stream._FRAME.size :])


def tables():
    if HAS_ARROW:
        import pyarrow as pa

        from peerdisco.dataflow.columns.columns import Columns
        from peerdisco.dataflow.columns.stored import encode_table

        times = pa.array([1, None], pa.timestamp("s", "UTC"))
        for column in ([1, None], [["x"], []], times, pa.array(["x", "x"]).dictionary_encode()):
            yield encode_table(Columns(pa.table({"key": ["a", "b"], "value": column}), "key"))


def check(data):
    choices = Choices(data)
    with warnings.catch_warnings(action="ignore"):  # of lines that are not UTF-8
        choices.among(LAYERS)(choices)


def pair(choices):
    return choices.value(), choices.value()


def check_written(data, records, choices):
    """The records are read back, and after damage nothing but the first of them."""
    assert repr((records, None)) == repr(read(data))
    damaged = bytearray(data)
    damaged[choices.below(len(data))] ^= 1 + choices.below(255)
    found, error = read(bytes(damaged))
    assert repr(records[: len(found)] if error else records) == repr(found)


def check_frame(kind, records, stored):
    found, error = read(stream_of(kind, records, stored))
    assert error or min(records, RECORDS_READ_MAX) == len(found), (records, found)


def stream_of(kind, records, stored):
    file = io.BytesIO()
    is_table = kind == record_stream.TABLE
    writer = RecordWriter(file, record_stream.TABLES_MAGIC if is_table else record_stream.MAGIC)
    writer.write(record_stream.framed(kind, stored, records))
    writer.finish()
    return file.getvalue()


def read(data):
    """The records of a file and its error, which are the same if it arrives in pieces."""

    def records(file):
        yield from islice(read_records(file), RECORDS_READ_MAX)

    errors = (CorruptRecords, UnsafeRecord)
    found, error = until_error(records(io.BytesIO(data)), errors)
    found_in_pieces, error_in_pieces = until_error(records(arriving(data)), errors)
    assert (len(found), type(error)) == (len(found_in_pieces), type(error_in_pieces))
    with suppress(ValueError, RecursionError):  # too large or too deep to be shown
        assert repr(found) == repr(found_in_pieces) or " at 0x" in repr(found)
    return found, error
