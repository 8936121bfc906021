"""A task knows how many rows it has read, and where in its file it is."""

import io
from functools import partial

import pytest
from msgspec.structs import replace

from peerdisco.functions import csv_reader, json_reader, parquet_reader

pytestmark = pytest.mark.ci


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


def fails_at_x(entry, params):
    assert "x" not in str(entry)
    yield entry, 1


@pytest.mark.parametrize(
    ("text", "reader", "place"),
    [
        ("a\n\nx\nb\n", None, "line 3,558 of big"),
        ('1\n\n\n"x"\n2\n', json_reader, "line 3,559 of big"),
        ('1,"a\nb"\n2,"\nx"\n', partial(csv_reader, header=False), "line 3,558 of big"),
        ("1\n\n{\n2\n", json_reader, "line 3,558 of big"),
        ('1,a\n2,"b\n3,c\n', partial(csv_reader, header=False), "line 3,557 of big"),
        ("a b x\n", lambda fd, size, url: fd.read().split(), ""),
        ('"x"\n1\n', lambda fd, size, url: list(json_reader(fd, size, url)), ""),
    ],
)
def test_an_error_names_the_line_of_the_file_if_it_is_known(bench, text, reader, place):
    chunk = replace(bench.text(text), origin="lines 3556 to 4191 of big")
    assert place == bench.fail("map", {"map": fails_at_x, "map_reader": reader}, chunk).error.place


def test_no_line_is_blamed_for_an_error_in_writing_many_records(bench):
    functions = {"map": lambda line, params: [1 if "x" in line else (line, 1)]}
    failed = bench.fail("map", functions, bench.text("a\n" * 20 + "x\n" + "a\n" * 100))
    assert "must be a pair" in failed.error.message
    assert "" == failed.error.place
