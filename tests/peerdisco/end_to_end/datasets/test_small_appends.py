"""How many parts an append adds to a table."""

import pandas as pd
import pyarrow as pa
import pytest
from pyarrow import parquet

import peerdisco
from tests.peerdisco.end_to_end.conftest import Nodes

ROWS = 5000


@pytest.fixture(scope="module")
def daemon(tmp_path_factory):
    nodes = Nodes(tmp_path_factory.mktemp("appends"))
    try:
        yield nodes("node", "--slots", "2")
    finally:
        nodes.stop()


@pytest.fixture
def table(daemon, tmp_path, monkeypatch):
    """The name of a new table."""
    monkeypatch.setenv("PEERDISCO", daemon.http)
    return f"tag://{tmp_path.name}"


def count_parts(table):
    return len(list(peerdisco.DDFS().blobs(table.removeprefix("tag://"))))


def make_rows(first=0, count=ROWS):
    """Rows whose ids descend, so that sorting by value would not keep their order."""
    return [{"id": -n, "day": n * n % 3} for n in range(first, first + count)]


def from_files(folder, form, count):
    for number in range(count):
        frame = pd.DataFrame(make_rows(number * ROWS // count, ROWS // count))
        getattr(frame, f"to_{form}")(folder / f"{number:03}.{form}", index=False)
    return peerdisco.read(f"{folder}/*.{form}")


SOURCES = {
    "rows": lambda _: peerdisco.from_items(make_rows()),
    "frame": lambda _: peerdisco.from_items(pd.DataFrame(make_rows())),
    "steps": lambda _: peerdisco.from_items(make_rows()).filter("id < 1").select("id", "day"),
    "union": lambda _: peerdisco.from_items(make_rows(0, 7)).union(
        peerdisco.from_items(make_rows(7, ROWS - 7))
    ),
    "limit": lambda _: peerdisco.from_items(make_rows(0, 2 * ROWS)).limit(ROWS),
    "persisted": lambda _: peerdisco.from_items(make_rows()).persist(),
    "csv": lambda folder: from_files(folder, "csv", 50),
    "parquet": lambda folder: from_files(folder, "parquet", 5),
}


@pytest.mark.ci("frame")
@pytest.mark.parametrize("source", SOURCES)
def test_a_small_append_adds_one_ordered_part_to_each_partition(table, tmp_path, source):
    rows = SOURCES[source](tmp_path)
    rows.write(table, mode="append")
    assert (count_parts(table), list(peerdisco.read(table).collect())) == (1, make_rows())
    table += "-days"
    rows.write(table, mode="append", partition_by="day")
    by_day = sorted(make_rows(), key=lambda row: row["day"])
    assert (count_parts(table), list(peerdisco.read(table).collect())) == (2, by_day)


def test_nulls_empty_frames_and_many_partitions(table):
    frame = pd.DataFrame({"key": [*range(300)] * 2, "text": [None] * 599 + ["a"]})
    for rows in (frame, frame[:0], frame):
        peerdisco.from_items(rows).write(table, mode="append", partition_by="key")
    assert count_parts(table) == 600
    assert list(peerdisco.read(table).agg(a="count(*)", b="count(text)").collect().rows()) == [
        (1200, 2)
    ]


def test_a_small_append_adds_one_file_to_a_folder(table, tmp_path):
    peerdisco.from_items(make_rows()).write(tmp_path.as_uri() + "/out", mode="append")
    (part,) = (tmp_path / "out").glob("*.parquet")
    assert parquet.read_table(part).to_pylist() == make_rows()


@pytest.mark.parametrize(
    ("build", "options", "parts"),
    [
        (lambda rows: peerdisco.from_items(make_rows(), tasks=3), {}, 3),
        (lambda rows: peerdisco.from_items(make_rows(), tasks=8), {}, 8),
        (lambda rows: rows.repartition(3), {}, 3),
        (lambda rows: rows, {"partitions": 2}, 8),
        (lambda rows: rows, {"single_task": False}, 8),
        (lambda rows: rows, {"mode": "replace"}, 8),
        (lambda rows: rows.map(dict), {}, 8),
        (lambda rows: rows.select(n="unnest(range(day + 1))"), {}, 8),
        (lambda rows: rows.join(peerdisco.from_items(range(50)), how="cross"), {}, 8),
        (lambda rows: peerdisco.from_items(pa.table({"n": range(600_000)})), {}, 8),
    ],
)
def test_other_writes_keep_their_parts(table, build, options, parts):
    build(peerdisco.from_items(make_rows())).write(table, **{"mode": "append", **options})
    assert count_parts(table) == parts
