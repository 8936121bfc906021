"""A task knows how many rows it has read, and where in its file it is."""

import io
from functools import partial

import pytest

from peerdisco.functions import parquet_reader


def parquet_file(bench, rows):
    pa, parquet = pytest.importorskip("pyarrow"), pytest.importorskip("pyarrow.parquet")
    parquet.write_table(pa.table({"n": pa.array(range(rows), pa.int64())}), data := io.BytesIO())
    return bench.text(data.getvalue(), f"{rows}.parquet")


@pytest.mark.parametrize(
    "read", [None, list, lambda records: records.to_arrow()], ids=["map", "loop", "to_arrow"]
)
def test_the_rows_of_tables_are_counted_as_records(bench, read):
    def process(interface, state, label, records):
        read(records)

    reader = partial(parquet_reader, batch_rows=2)
    functions = {"map": lambda batch, params: [], "map_reader": reader}
    if read:
        functions = {"stages": {"map": {"process": process, "reader": reader}}}
    files = [parquet_file(bench, rows) for rows in (2501, 0, 7)]
    assert 2508 == bench.map(functions, *files).records_in


def test_a_frame_counts_by_its_rows_and_a_series_once(bench):
    frame = pytest.importorskip("pandas").DataFrame({"a": range(5), "b": range(5)})
    for entries in ([frame], [row for _, row in frame.iterrows()]):
        reader = partial(lambda made, fd, size, url: made, entries)
        functions = {"map": lambda entry, params: [], "map_reader": reader}
        assert 5 == bench.map(functions, bench.text("")).records_in
