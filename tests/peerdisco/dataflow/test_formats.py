"""Every file format through every entrance by which bytes become records, lines or text."""

import gzip
import io
import tarfile
import warnings
import zipfile
import zlib
from types import SimpleNamespace

import pytest

from peerdisco.client.results import records_or_lines
from peerdisco.client.storage.chunk_contents import parse_chunking
from peerdisco.client.storage.chunking import store
from peerdisco.client.storage.sources import UploadSource
from peerdisco.dataflow import Batch, RecordWriter, chain_reader, read_records
from peerdisco.dataflow.disco_stream import DiscoWriter
from peerdisco.dataflow.formats import text_of
from peerdisco.dataflow.runs import bare
from peerdisco.dataflow.texts.csv_rows import csv_reader
from peerdisco.dataflow.texts.lines import LinesWriter
from peerdisco.disco.worker import task_io
from peerdisco.functions.commands import Command, MapCommand, text_reader
from peerdisco.worker.inputs.entries import Entries
from peerdisco.worker.messages import InputKind, LocalInput
from peerdisco.worker.streams import reader_of
from tests.peerdisco.dataflow.conftest import MemoryFiles

pytestmark = pytest.mark.ci

TEXT = b"a\t1\nb\t2\n"
LINES = ["a\t1\n", "b\t2\n"]
PAIRS = [("a", "1"), ("b", "2")]

EXPECTED = """
entrance     plain gzip  zip   tar    chunk disco  lines  pairs  table  gzip+lines parquet zlib   net
read_records Corr  Corr  Corr  Corr   lines lines  lines  pairs  pairs  Corr       Corr    Corr   pairs
text_of      text  text  text  Unread text  text   text   NoText NoText text       Unread  Unread stored
map          lines lines lines Unread lines lines  lines  pairs  pairs  lines      Unread  Unread -
map_bytes    bytes bytes bytes Unread bytes bytes  lines  pairs  pairs  lines      Unread  Unread -
reader       text  text  text  stored text  stored stored stored stored content    stored  stored stored
reader_latin text  text  text  stored text  stored stored stored stored content    stored  stored stored
chain_reader Corr  Corr  Corr  Corr   lines lines  lines  pairs  pairs  Corr       Corr    Corr   pairs
input_stream lines lines lines Unread lines lines  lines  pairs  pairs  lines      Unread  Unread -
stream_bytes bytes bytes bytes Unread bytes bytes  lines  pairs  pairs  lines      Unread  Unread -
xcat         lines lines lines BadInp lines lines  lines  pairs  pairs  lines      BadInp  BadInp -
disco_reader bytes bytes bytes Unread bytes bytes  lines  pairs  pairs  lines      Unread  Unread pairs
command      pairs pairs pairs -      pairs pairs  pairs  pairs  pairs  pairs      -       -      -
chunk        text  text  text  BadInp text  text   text   BadInp BadInp text       BadInp  BadInp stored
chunk_reader text  text  text  stored text  stored stored stored stored content    stored  stored stored
csv_reader   rows  rows  rows  Unread rows  rows   rows   NoText NoText rows       Unread  Unread -
"""  # noqa: E501 - a table
"""`stored` is the file's own bytes, `content` what gzip makes of them; a capital begins an error.

Netstrings (`net`) are a text like any other, except to readers of records. Stored records keep
their types whatever the encoding. A command gets what is no text as it is.
"""

MEANINGS = {
    "text": TEXT,
    "lines": LINES,
    "bytes": [line.encode() for line in LINES],
    "pairs": PAIRS,
    "rows": [list(pair) for pair in PAIRS],
}


def written(make, *items):
    file = io.BytesIO()
    writer = make(file)
    for item in items:
        writer.write(item)
    getattr(writer, "finish", writer.close)()
    return file.getvalue()


def zipped():
    file = io.BytesIO()
    with zipfile.ZipFile(file, "w") as archive:
        archive.writestr(zipfile.ZipInfo("text"), TEXT)
    return file.getvalue()


def tarred():
    file, member = io.BytesIO(), tarfile.TarInfo("text")
    member.size = len(TEXT)
    with tarfile.open(fileobj=file, mode="w") as archive:
        archive.addfile(member, io.BytesIO(TEXT))
    return file.getvalue()


def table():
    pa = pytest.importorskip("pyarrow")
    from peerdisco.dataflow.columns.columns import Columns
    from peerdisco.dataflow.columns.stored import encode_table
    from peerdisco.dataflow.record_stream import TABLES_MAGIC

    columns = Columns(pa.table({"key": ["a", "b"], "value": ["1", "2"]}), "key")
    return written(lambda file: RecordWriter(file, TABLES_MAGIC), encode_table(columns))


def parquet():
    pa, file = pytest.importorskip("pyarrow"), io.BytesIO()
    pytest.importorskip("pyarrow.parquet").write_table(pa.table({"key": ["a", "b"]}), file)
    return file.getvalue()


FILES = {
    "plain": lambda: TEXT,
    "gzip": lambda: gzip.compress(TEXT, mtime=0),
    "zip": zipped,
    "tar": tarred,
    "chunk": lambda: written(LinesWriter, TEXT),
    "disco": lambda: written(DiscoWriter, *io.BytesIO(TEXT)),
    "lines": lambda: written(RecordWriter, bare(LINES)),
    "pairs": lambda: written(RecordWriter, Batch(["a", "b"], ["1", "2"], None)),
    "table": table,
    "gzip+lines": lambda: gzip.compress(FILES["lines"](), mtime=0),
    "parquet": parquet,
    "zlib": lambda: zlib.compress(TEXT),
    "net": lambda: b"1 a 1 1\n1 b 1 2\n",
}


def whole(file, size, url):
    yield file.read()


def mapped(file, reader=None, encoding=None):
    local = LocalInput("blob:input", InputKind.LINES, data=file.read())
    return list(Entries(MemoryFiles(), [local], reader, None, encoding).stream)


def chunked(file, form, reader=None):
    blobs = []

    def put_blob(body, **options):
        with body() as chunk:
            blobs.append(chunk.read())

    source, chunking = (
        UploadSource(file, None, "input", ""),
        parse_chunking(form, reader, 1 << 20, 1 << 20, None),
    )
    store(SimpleNamespace(put_blob=put_blob), [source], chunking)
    return b"".join(blobs)


def streamed(file, encoding=None):
    return list(reader_of([lambda file, size, url: file], None, encoding)(file, 0, "input", None))


ENTRANCES = {
    "read_records": lambda file: list(read_records(file)),
    "text_of": lambda file: text_of(file).read(),
    "map": mapped,
    "map_bytes": lambda file: mapped(file, encoding="bytes"),
    "reader": lambda file: mapped(file, whole)[0],
    "chain_reader": lambda file: mapped(file, chain_reader),
    "reader_latin": lambda file: mapped(file, whole, "latin-1")[0],
    "input_stream": streamed,
    "stream_bytes": lambda file: streamed(file, "bytes"),
    "xcat": lambda file: list(records_or_lines(file, 0, "input")),
    "disco_reader": lambda file: list(task_io.entries(file, trusted=True)),
    "command": lambda file: list(text_reader(file, 0, "input")),
    "chunk": lambda file: chunked(file, "plain"),
    "chunk_reader": lambda file: next(read_records(io.BytesIO(chunked(file, "zstd", whole)))),
    "csv_reader": lambda file: list(csv_reader(file, header=False)),
}


class Pipe(io.BytesIO):
    def seekable(self):
        return False

    def seek(self, *_):
        raise io.UnsupportedOperation("seek")


def outcome(entrance, data, file_type):
    try:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")
            result = ENTRANCES[entrance](file_type(data))
    except Exception as error:
        return type(error).__name__
    if data.startswith(b"\x1f\x8b") and result == gzip.decompress(data) != TEXT:
        return "content"
    meanings = (name for name, value in MEANINGS.items() if value == result)
    return next(meanings, "stored" if result == data else "garbage")


HEADER, *ROWS = (line.split() for line in EXPECTED.strip().splitlines())
CELLS = [
    pytest.param(entrance, name, cell, id=f"{entrance}-{name}")
    for entrance, *cells in ROWS
    for name, cell in zip(HEADER[1:], cells, strict=True)
    if cell != "-"
]


@pytest.mark.parametrize(("entrance", "name", "expected"), CELLS)
def test_every_input_route_reads_a_format_alike_from_a_file_and_a_pipe(entrance, name, expected):
    data = FILES[name]()
    assert outcome(entrance, data, io.BytesIO).startswith(expected)
    assert outcome(entrance, data, Pipe).startswith(expected)


@pytest.mark.parametrize("pack", [bytes, gzip.compress])
def test_a_command_gets_an_archive_as_it_is(pack):
    class Measuring(Command):
        def output(self, blocks, *, raw=False):
            yield b"".join(blocks)

    given = io.BytesIO(pack(tarred()))
    assert [tarred()] == mapped(given, MapCommand(Measuring("tar -xO")))
