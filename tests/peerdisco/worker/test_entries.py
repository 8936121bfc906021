"""What functions see of texts: the same on every path by which a text can come."""

import bz2
import codecs
import csv
import gzip
import io
import lzma
import subprocess
import tarfile
import zipfile
from collections.abc import Callable
from functools import partial

import msgspec
import pytest

from peerdisco import functions as ready
from peerdisco.dataflow.disco_stream import DiscoWriter
from peerdisco.dataflow.record_stream import RecordWriter
from peerdisco.dataflow.runs import bare
from peerdisco.dataflow.texts.csv_rows import csv_reader
from peerdisco.dataflow.texts.lines import LinesWriter
from peerdisco.spec.messages.task_messages import ErrorKind

pytestmark = pytest.mark.ci

Store = Callable[[bytes], bytes]

TEXT = b"load 10%\rload 99%\rdone\r\ncaf\xe9\ncaf\xe8\n"
ENTRIES = ["load 10%\rload 99%\rdone\n", "caf\\xe9\n", "caf\\xe8\n"]


def entries(entry, params):
    yield entry, 1


def chunk(text, beginning=b""):
    file = io.BytesIO()
    writer = LinesWriter(file, beginning)
    writer.write(text)
    writer.close()
    return file.getvalue()


def disco(text):
    file = io.BytesIO()
    writer = DiscoWriter(file)
    for line in io.BytesIO(text):
        writer.write(line)
    writer.close()
    return file.getvalue()


def zipped(text):
    file = io.BytesIO()
    with zipfile.ZipFile(file, "w") as archive:
        archive.writestr("text", text)
    return file.getvalue()


def seen(bench, data, **functions):
    outcome = bench.map({"map": entries, **functions}, bench.text(data), final=True)
    return [entry for entry, _ in bench.records(outcome)]


WAYS = pytest.mark.parametrize(
    "store", [bytes, gzip.compress, bz2.compress, lzma.compress, zipped, chunk, disco]
)


@WAYS
def test_a_text_has_the_same_lines_however_it_is_stored(bench, store):
    assert ENTRIES == seen(bench, store(TEXT))


@WAYS
def test_a_text_in_another_encoding_is_read_as_its_job_says(bench, store):
    assert ["café\n", "cafè\n"] == seen(bench, store(b"caf\xe9\ncaf\xe8\n"), encoding="latin-1")


@WAYS
def test_lines_may_stay_bytes(bench, store):
    assert list(io.BytesIO(TEXT)) == seen(bench, store(TEXT), encoding="bytes")


@WAYS
def test_one_warning_names_the_file_and_the_line(bench, store):
    customers = msgspec.structs.replace(bench.text(store(TEXT)), origin="customers.txt")
    outcome = bench.map({"map": entries}, customers, final=True)
    (warning,) = outcome.warnings
    assert warning.startswith("customers.txt: line 2 is not valid UTF-8")


def test_a_failed_task_still_reports_its_warnings(bench):
    def fail(entry, params):
        raise ValueError(entry)

    outcome = bench.fail("map", {"map": fail}, bench.text(b"M\xfcller\n"))
    assert 1 == len(outcome.warnings)


def test_a_tar_archive_is_refused_by_its_name(bench):
    file = io.BytesIO()
    with tarfile.open(fileobj=file, mode="w:gz") as archive:
        archive.addfile(tarfile.TarInfo("words"))
    words = msgspec.structs.replace(bench.text(file.getvalue()), origin="words.tar.gz")
    error = bench.fail("map", {"map": entries}, words).error
    assert error.message.startswith("words.tar.gz: it is a tar archive")


def text_reader(fd, size, url):
    yield from csv.reader(codecs.getreader("utf-8")(fd))


@pytest.mark.parametrize(
    "store", [bytes, gzip.compress, bz2.compress, lzma.compress, chunk, zipped]
)
def test_a_map_reader_gets_the_text(bench, store):
    assert [["1", "Rome"]] == seen(bench, store(b"1,Rome\n"), map_reader=text_reader)


def test_a_map_reader_knows_a_file_by_its_name(bench):
    def reader(fd, size, url):
        yield url, size

    named = msgspec.structs.replace(bench.text(b"one\n"), origin="notes/one.txt")
    outcome = bench.map(
        {"map": entries, "map_reader": reader}, named, bench.text(b"", "other"), final=True
    )
    assert [("notes/one.txt", 4), ("blob:other", 0)] == [
        entry for entry, _ in bench.records(outcome)
    ]


def gunzip(fd, size, url):
    with gzip.open(fd) as text:
        yield from text


def gunzip_elsewhere(fd, size, url):
    yield from subprocess.run(["gzip", "-dc"], stdin=fd, capture_output=True).stdout.splitlines(
        True
    )


def untar(fd, size, url):
    with tarfile.open(fileobj=fd, mode="r:gz") as archive:
        yield from archive.getnames()


@pytest.mark.quick
def test_a_map_reader_that_decompresses_by_itself_still_can(bench):
    data = gzip.compress(b"one\ntwo\n")
    assert [b"one\n", b"two\n"] == seen(bench, data, map_reader=gunzip)
    assert [b"one\n", b"two\n"] == seen(bench, data, map_reader=gunzip_elsewhere)
    file = io.BytesIO()
    with tarfile.open(fileobj=file, mode="w:gz") as archive:
        archive.addfile(tarfile.TarInfo("words"))
    assert ["words"] == seen(bench, file.getvalue(), map_reader=untar)


def test_a_map_reader_that_fails_is_not_called_again(bench):
    def reader(fd, size, url):
        raise ValueError(fd.read(3))

    error = bench.fail(
        "map", {"map": entries, "map_reader": reader}, bench.text(gzip.compress(b"one"))
    )
    assert "ValueError: b'one'" == error.error.message


def test_a_truncated_gzip_file_is_an_input_error(bench):
    data = gzip.compress(b"1,Rome\n" * 100_000)[:-20]
    cities = msgspec.structs.replace(bench.text(data), origin="cities.csv.gz")
    error = bench.fail("map", {"map": entries, "map_reader": text_reader}, cities).error
    assert ErrorKind.INPUT is error.kind


@pytest.mark.quick
@pytest.mark.parametrize(
    "store", [bytes, gzip.compress, zipped, partial(chunk, beginning=b"n;st\xe4dt\n")]
)
def test_tables_are_read_by_their_columns(bench, store):
    table = b'1;K\xf6ln\n2;"Bad\nT\xf6lz"\n'
    data = store(table if isinstance(store, partial) else b"n;st\xe4dt\n" + table)
    expected = [{"n": "1", "städt": "Köln"}, {"n": "2", "städt": "Bad\nTölz"}]
    assert expected == seen(bench, data, map_reader=csv_reader, encoding="latin-1")


def test_records_of_a_reader_come_back_as_they_were(bench):
    records = ["a\r\n", ["b", 2], None, {"c": 3.5}]
    file = io.BytesIO()
    writer = RecordWriter(file)
    writer.write(bare(records))
    writer.finish()
    assert records == seen(bench, file.getvalue())


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-32"])
def test_ready_made_readers_follow_a_byte_order_mark(bench, encoding):
    """Files that were pushed, or are read in place, were not converted by a client."""
    text = '"é"\r\n"Ċ"\r\n'.encode(encoding)
    assert ["é", "Ċ"] == seen(bench, text, map_reader=ready.json_reader)
    assert ['"é"\n', '"Ċ"\n'] == seen(bench, text, map_reader=ready.gzip_line_reader)
    quoted = partial(ready.re_reader, r'"(.)"\s+')
    assert ["é", "Ċ"] == [group for (group,) in seen(bench, text, map_reader=quoted)]


@pytest.mark.quick
def test_a_multiline_json_array_gets_a_hint_about_json_lines(bench):
    functions = {"map": entries, "map_reader": ready.json_reader}
    error = bench.fail("map", functions, bench.text(b"[\n  1,\n  2\n]\n")).error
    assert "json_reader reads JSON lines" in error.message


@pytest.mark.quick
@pytest.mark.parametrize("store", [gzip.compress, zipped, chunk, disco])
def test_json_lines_are_read_however_they_are_stored(store):
    assert [1, [2]] == list(ready.json_reader(io.BytesIO(store(b"1\n[2]\n"))))


@pytest.mark.parametrize("encoding", [None, "latin-1"])
@pytest.mark.parametrize("store", [bytes, gzip.compress, zipped, chunk])
def test_a_map_reader_is_told_the_size_of_what_it_gets(bench, store, encoding):
    def reader(fd, size, url):
        yield size, fd.read(size)

    text = "Köln\r\n".encode(encoding or "utf-8")
    options = {"encoding": encoding} if encoding else {}
    assert [(7, "Köln\r\n".encode())] == seen(bench, store(text), map_reader=reader, **options)


@pytest.mark.quick
@pytest.mark.parametrize("lines", [1000, 300_000])
def test_the_size_of_a_truncated_file_does_not_hide_the_damage(bench, lines):
    def reader(fd, size, url):
        yield len(fd.read(size))

    data = gzip.compress(b"line\n" * lines)[:-4]
    error = bench.fail("map", {"map": entries, "map_reader": reader}, bench.text(data)).error
    assert "truncated" in error.message
