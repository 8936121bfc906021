"""Chunks as maps see them: compressed texts, and streams in Disco's format."""

import csv
import io
from functools import partial

import pytest

from peerdisco.dataflow.disco_stream import DiscoWriter
from peerdisco.dataflow.records import chain_reader
from peerdisco.dataflow.texts.csv_rows import csv_reader
from peerdisco.dataflow.texts.lines import LinesWriter
from peerdisco.functions import json_reader

pytestmark = pytest.mark.ci


def read_table(file, size, url):
    return csv.DictReader(io.TextIOWrapper(file))


LINES = ["one\n", "zwei\n", "trois\n"]


def entries(entry, params):
    yield entry, 1


def compressed(*frames, beginning=b""):
    file = io.BytesIO()
    writer = LinesWriter(file, beginning)
    for frame in frames:
        writer.write(frame)
    writer.close()
    return file.getvalue()


def disco(*records):
    file = io.BytesIO()
    writer = DiscoWriter(file)
    for record in records:
        writer.write(record)
    writer.close()
    return file.getvalue()


@pytest.mark.parametrize("reader", [None, chain_reader])
@pytest.mark.parametrize(
    "chunk",
    [compressed(b"one\nzwei\n", b"trois\n"), disco(b"one\n", "zwei\n", b"trois\n")],
    ids=["compressed", "disco"],
)
def test_a_map_gets_the_lines_in_a_chunk(bench, reader, chunk):
    functions = {"map": entries} | ({"map_reader": reader} if reader else {})
    outcome = bench.map(functions, bench.text(chunk), final=True)
    assert [(line, 1) for line in LINES] == bench.records(outcome)


def test_a_map_reader_gets_the_text_in_a_chunk_and_its_size(bench):
    def reader(fd, size, url):
        fd.seek(-6, 2)
        yield from (size, fd.read(), fd.seek(0), fd.read(4))

    functions = {"map": entries, "map_reader": reader}
    outcome = bench.map(functions, bench.text(compressed(b"one\nzwei\n", b"trois\n")), final=True)
    assert [15, b"trois\n", 0, b"one\n"] == [entry for entry, _ in bench.records(outcome)]


@pytest.mark.parametrize("reader", [read_table, partial(csv_reader)])
def test_each_part_of_a_table_has_its_header(bench, reader):
    part = compressed(b"ben,20\n", b"cleo,5\n", beginning=b"name,n\nada,42\nann,7\n")
    outcome = bench.map({"map": entries, "map_reader": reader}, bench.text(part), final=True)
    expected = [{"name": "ben", "n": "20"}, {"name": "cleo", "n": "5"}]
    assert expected == [row for row, _ in bench.records(outcome)]


@pytest.mark.quick
@pytest.mark.parametrize(
    ("beginning", "warned"), [(b"name,n\nada,42\n", 0), (b"a,x\nb,y\n", 0), (b"a,1\nb,2\n", 1)]
)
def test_a_reader_that_expects_a_header_is_warned_if_none_is_repeated(bench, beginning, warned):
    part = compressed(b"c,z\n", beginning=beginning)
    outcome = bench.map({"map": entries, "map_reader": read_table}, bench.text(part), final=True)
    told = [one for one in outcome.warnings if "is taken for" in one]
    assert warned == len(told)


def test_json_in_another_encoding_is_refused_with_the_option(bench):
    functions = {"map": entries, "map_reader": json_reader}
    error = bench.fail("map", functions, bench.text(b'"Z\xfcrich"\n')).error
    assert "encoding='latin-1'" in error.message


def test_a_chunk_with_a_prepended_header_is_seekable(bench):
    def reader(fd, size, url):
        fd.seek(-5, 2)
        yield from (size, fd.read(), fd.seek(3), fd.read(7), fd.seek(9), fd.read())

    part = compressed(b"ben,20\n", b"cle,5\n", beginning=b"name,n\nada,42\n")
    outcome = bench.map({"map": entries, "map_reader": reader}, bench.text(part), final=True)
    expected = [20, b"le,5\n", 3, b"e,n\nben", 9, b"n,20\ncle,5\n"]
    assert expected == [entry for entry, _ in bench.records(outcome)]


def test_records_of_disco_are_entries_as_they_are(bench):
    outcome = bench.map({"map": entries}, bench.text(disco(("a", 1), [2.5])), final=True)
    assert [(("a", 1), 1), ([2.5], 1)] == bench.records(outcome)


def test_a_sorting_reduce_takes_chunks_too(bench):
    def reduce(records, params):
        yield from records

    functions = {"reduce": reduce, "sort": True}
    outcome = bench.reduce(functions, bench.text(disco(("b", 1), ("a", 2))), final=True)
    assert [("a", 2), ("b", 1)] == bench.records(outcome)
