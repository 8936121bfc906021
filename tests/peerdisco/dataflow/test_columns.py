"""Tables in record streams, and the partitions of their rows."""

import datetime as dt
import gc
import io
import math
import random
import struct
from decimal import Decimal

import pytest

from peerdisco import Columns
from peerdisco.dataflow.batches import read_tables
from peerdisco.dataflow.errors import BadRecord, CorruptRecords
from peerdisco.dataflow.record_stream import _FRAME, TABLE, Frame
from peerdisco.dataflow.segments import SegmentWriter

pytestmark = pytest.mark.ci

pa = pytest.importorskip("pyarrow")
collect = pytest.importorskip("peerdisco.dataflow.columns.collect")
stored = pytest.importorskip("peerdisco.dataflow.columns.stored")

MASK = (1 << 64) - 1
MISSING = 0x7FF8 << 48
NOON = dt.datetime.fromisoformat("2026-03-01T12:00")
LATE = pa.timestamp("us", "Asia/Tokyo")
EQUAL = {
    "numbers": [
        pa.array([0, 7, -2, None], kind)
        for kind in (pa.int8(), pa.int64(), pa.float32(), pa.decimal128(9, 2), pa.decimal256(60, 5))
    ],
    "fractions": [
        pa.array([0.5, -0.0, math.nan]),
        pa.array([0.5, 0.0, None], pa.float32()),
        pa.array([Decimal("0.50"), Decimal(0), None]),
    ],
    "text": [
        pa.array(["", "ä", "12345678", "longer than eight", None], kind)
        for kind in (pa.string(), pa.large_string(), pa.binary(), pa.large_binary())
    ],
    "moments": [pa.array([NOON, None], pa.timestamp(unit)) for unit in ("s", "ms", "us", "ns")]
    + [pa.array([NOON, None], LATE)],
    "days": [
        pa.array([NOON.date()]).cast(kind) for kind in (pa.date32(), pa.date64(), pa.timestamp("s"))
    ],
    "times": [pa.array([dt.time(1)], kind) for kind in (pa.time32("s"), pa.time64("ns"))],
}


def partitions_of(*columns, partitions=1000):
    from peerdisco.dataflow.columns.hashing import partitions_of

    names = [str(number) for number in range(len(columns))]
    return partitions_of(pa.table(list(columns), names), names, partitions).tolist()


def step(word, factor):
    return (word ^ word >> 33) * factor & MASK


def described(row, partitions):
    """The partition as the table in `hashing.py` has it."""
    hashed = 0
    for value in row:
        if isinstance(value, str):
            data = value.encode()
            word = len(data)
            for start in range(0, len(data), 8):
                following = int.from_bytes(data[start : start + 8], "little")
                word = step(word ^ following, 0xFF51AFD7ED558CCD)
        else:
            word = MISSING if value is None else struct.unpack("<Q", struct.pack("<d", value))[0]
        mixed = step(step(hashed ^ word, 0xFF51AFD7ED558CCD), 0xC4CEB9FE1A85EC53)
        hashed = mixed ^ mixed >> 33
    return (hashed >> 32) * partitions >> 32


@pytest.mark.parametrize("kind", EQUAL)
@pytest.mark.usefixtures("both_loops")
def test_equal_keys_have_one_partition_whatever_their_types(kind):
    first, *others = map(partitions_of, EQUAL[kind])
    assert [first] * len(others) == others


@pytest.mark.quick
@pytest.mark.usefixtures("both_loops")
def test_partitions_are_those_that_the_documentation_describes():
    rows = [(number, f"user {number}" * (number % 4)) for number in range(200)] + [(None, None)]
    numbers, names = zip(*rows, strict=True)
    found = partitions_of(pa.array(numbers), pa.array(names), partitions=16)
    assert [described(row, 16) for row in rows] == found
    assert set(range(16)) == set(found)
    # A part of a column has its values elsewhere in memory.
    assert found[150:] == partitions_of(
        pa.array(numbers)[150:], pa.array(names)[150:], partitions=16
    )


@pytest.fixture
def store(files):
    """Stores Columns and returns the segments."""

    def store(*tables, memory=1 << 20, partitions=3):
        target = collect.RowTarget(partitions)
        collector = collect.TableCollector(SegmentWriter(files, "out"), memory, target)
        for table in tables:
            collector.add([table])
        return collector.finish()

    return store


@pytest.mark.quick
def test_rows_come_back_as_pairs_from_memory_and_from_spills(files, store):
    table = pa.table({"user": ["ada", "ben", None] * 50, "n": range(150), "city": ["Øslo"] * 150})
    expected = [(user, (n, "Øslo")) for n, user in enumerate(table["user"].to_pylist())]
    for memory in (1 << 20, 100):
        tables = [Columns(table.slice(start, 10), "user") for start in range(0, 150, 10)]
        found = [record for part in store(*tables, memory=memory) for record in files.records(part)]
        assert sorted(expected, key=str) == sorted(found, key=str)
    assert "out/spill-1" in files.written


@pytest.mark.usefixtures("both_loops")
@pytest.mark.parametrize("partitions", [2, 300])
def test_each_label_has_its_rows_in_their_order(files, store, partitions):
    draw = random.Random(partitions)
    rows = [
        (draw.getrandbits(64) - (1 << 63), "é" * draw.randrange(3) + "x" * draw.randrange(20))
        for _ in range(500)
    ]
    table = pa.table(list(map(list, zip(*rows, strict=True))), ["number", "text"])
    pieces = (Columns(one, ["number", "text"]) for one in (table[:123], table[123:]))
    expected = {label: [] for label in range(partitions)}
    for row in rows:
        expected[described(row, partitions)].append(row)
    segments = store(*pieces, partitions=partitions)
    assert expected == {one.label: [key for key, _ in files.records(one)] for one in segments}


@pytest.mark.quick
def test_every_partition_knows_the_columns_of_every_table(files, store):
    segments = store(
        Columns(pa.table({"a": [1]}), "a"),
        Columns(pa.table({"b": pa.array([], pa.string())}), "b", "empty"),
    )
    assert [0, 1, 2] == [part.label for part in segments]
    for part in segments:
        tables = read_tables(files.open_read(part.path), trusted=False)
        assert {"": ["a"], "empty": ["b"]} == {one.name: one.table.column_names for one in tables}


def test_a_few_rows_do_not_hold_the_table_that_they_were_cut_from(files):
    def cut_from_large_tables():
        for start in range(100):
            large = pa.table({"a": pa.array(range(start, start + 10_000))})
            yield Columns(large.slice(0, 3))

    collector = collect.TableCollector(SegmentWriter(files, "out"), 1 << 20, collect.RowTarget())
    before = pa.total_allocated_bytes()
    for table in cut_from_large_tables():
        collector.add([table])
    del table
    assert pa.total_allocated_bytes() - before < 1 << 20
    [part] = collector.finish()
    assert [start + n for start in range(100) for n in range(3)] == [
        key for key, _ in files.records(part)
    ]


@pytest.mark.quick
def test_tables_of_any_library_and_encoding():
    class Batch:
        """Exports one batch, as libraries do that have no tables."""

        def __arrow_c_array__(self, requested_schema=None):
            return pa.record_batch({"a": [1, 2]}).__arrow_c_array__(requested_schema)

    assert {"a": [1, 2]} == Columns(Batch()).table.to_pydict()
    repeated = pa.run_end_encoded(pa.int32(), pa.string())
    for column in (pa.chunked_array([], repeated), pa.array(["x", "x"]).dictionary_encode()):
        table = Columns(pa.table({"a": column})).table
        assert (pa.string(), column.to_pylist()) == (table["a"].type, table["a"].to_pylist())


@pytest.mark.quick
def test_damaged_and_truncated_tables_are_errors(files, store):
    [part] = store(Columns(pa.table({"a": range(1000)}), "a"), partitions=1)
    data = files.contents[part.path]
    assert 1000 == sum(one.table.num_rows for one in read_tables(io.BytesIO(data), trusted=False))
    middle = len(data) // 2
    for bad in (data[:middle], data[:-20], data[:middle] + b"??" + data[middle + 2 :]):
        with pytest.raises(CorruptRecords, match=r"truncated|damaged"):
            list(read_tables(io.BytesIO(bad), trusted=False))


@pytest.mark.quick
def test_the_error_for_a_damaged_table_can_be_collected_as_garbage():
    """A memoryview that is still exported crashes the collector of some Pythons."""
    data = bytes(stored.encode_table(Columns(pa.table({"a": [1, 2]}), "a")).data)[_FRAME.size :]
    messages = []
    for place in range(len(data)):
        damaged = data[:place] + b"\x7f" + data[place + 1 :]
        try:
            stored.decode_table(Frame(TABLE, damaged, 2), trusted=False)
        except CorruptRecords as error:
            messages.append(str(error))
            error.cycle = error
    assert any("outside of it" in message for message in messages)
    gc.collect()


ZEROS = bytes(1 << 20)


@pytest.mark.quick
@pytest.mark.parametrize(
    "column",
    [
        pa.array([ZEROS]),
        pa.ListArray.from_arrays([0, 1], pa.array([ZEROS]).dictionary_encode()),
    ],
)
def test_a_table_that_is_too_large_once_decompressed_is_neither_read_nor_written(
    files, store, monkeypatch, column
):
    table = Columns(pa.table({"a": [1], "b": column}), "a")
    [part] = store(table, partitions=1)
    data = files.contents[part.path]
    assert len(data) < len(ZEROS) // 10
    limit = "peerdisco.dataflow.columns.stored.BATCH_BYTES_MAX"
    monkeypatch.setattr(limit, len(ZEROS) + 100)
    assert 1 == len(list(read_tables(io.BytesIO(data), trusted=False)))
    monkeypatch.setattr(limit, len(ZEROS))
    with pytest.raises(CorruptRecords, match="a table has an invalid size"):
        list(read_tables(io.BytesIO(data), trusted=False))
    with pytest.raises(BadRecord, match="the limit is 1048576: yield smaller tables"):
        store(table, partitions=1)


@pytest.mark.quick
def test_errors_say_what_to_do():
    table = pa.table({"user": ["ada"], "tags": [["x"]]})
    with pytest.raises(ValueError, match="no column 'usr': the table has user, tags"):
        Columns(table, "usr")
    with pytest.raises(TypeError, match="a list is not a table: use a table, record batch or Data"):
        Columns([1], "a")
    with pytest.raises(ValueError, match="several columns named 'a'"):
        Columns(pa.table([[1], [2]], ["a", "a"]))
    with pytest.raises(BadRecord, match="cannot be grouped by the column '0' of type list"):
        partitions_of(table["tags"])


@pytest.mark.quick
def test_frames_of_pandas_and_polars(files, store):
    pd = pytest.importorskip("pandas")
    frame = pd.DataFrame({"user": ["ada", "ben", "ada"], "n": [1, 2, 3]})
    sums = frame.groupby("user")["n"].sum()
    filtered = frame[frame.n > 1].astype({"user": "category"})
    assert {"user": ["ada", "ben"], "n": [4, 2]} == Columns(sums, "user").table.to_pydict()
    assert {"user": ["ben", "ada"], "n": [2, 3]} == Columns(filtered, "user").table.to_pydict()
    kept = Columns(frame, "user")
    frame.loc[0, "n"] = 100
    assert [1, 2, 3] == kept.table["n"].to_pylist()
    pl = pytest.importorskip("polars")
    texts = Columns(pl.DataFrame({"user": ["ada", None]}), "user")
    [part] = store(texts, partitions=1)
    assert [("ada", None), (None, None)] == files.records(part)
