"""A table has the same rows in parts as it has whole, or the reader says why it cannot."""

import csv
import io
from dataclasses import replace
from functools import partial
from types import SimpleNamespace

import pytest

from peerdisco.client.storage.chunk_contents import parse_chunking
from peerdisco.client.storage.chunking import store
from peerdisco.client.storage.sources import UploadSource
from peerdisco.dataflow.errors import BadRow
from peerdisco.dataflow.reader_kinds import splits_of
from peerdisco.dataflow.texts.csv_rows import csv_reader

pytestmark = pytest.mark.ci

ROWS = [[str(n), ["one, \r\ntwo\n", 'a; "b', "c|d\t"][n % 3]] for n in range(30)]
RECORDS = [{"id": n, "note": note} for n, note in ROWS]


def written(rows, **options):
    file = io.StringIO(newline="")
    csv.writer(file, **options).writerows(rows)
    return file.getvalue()


def parts(text, name="t.csv", *, size=20, reader=None, job=None, encoding=None):
    """The chunks of a text with their display names, as `chunk` or a job with a reader has them."""

    def put_blob(body, **options):
        with body() as chunk:
            return chunk.read()

    chunking = parse_chunking("zstd", reader, size, 1 << 20, encoding)
    if job is not None:
        chunking = replace(chunking, rows=True, dialect=splits_of(job)[1], for_job=True)
    source = UploadSource(io.BytesIO(text.encode(encoding or "utf-8")), None, name, name)
    [chunks] = store(SimpleNamespace(put_blob=put_blob), [source], chunking)
    return [(chunk.blob, f"{chunk.part}{name}") for chunk in chunks]


def read(chunks, reader=csv_reader):
    return [row for data, name in chunks for row in reader(io.BytesIO(data), 0, name)]


@pytest.mark.parametrize("with_job", [False, True])
@pytest.mark.parametrize(
    "notes", ["", "Notes of\n2026\n\n", "a long note\n" * 150, "x" * 5000 + "\n"], ids=len
)
@pytest.mark.parametrize("delimiter", ",;\t|^")
def test_each_part_knows_the_notes_the_header_and_the_delimiter(delimiter, notes, with_job):
    text = notes + written([["id", "note"], *ROWS], delimiter=delimiter)
    reader = partial(csv_reader, delimiter=delimiter, skip=notes.count("\n"), quoting=True)
    chunks = parts(text, job=reader if with_job else None)
    assert len(chunks) > 5
    assert RECORDS == read(chunks, reader)
    assert [["id", "note"], *ROWS] == read(chunks, partial(reader, header=False))


@pytest.mark.parametrize("delimiter", "§: ")
def test_any_character_may_be_the_delimiter(delimiter):
    text = written([["id", "note"], *ROWS], delimiter=delimiter)
    assert RECORDS == read(parts(text), partial(csv_reader, delimiter=delimiter))


def test_a_quote_in_skipped_lines_opens_no_field():
    reader = partial(csv_reader, skip=1)
    assert RECORDS == read(parts('"Til\n' + written([["id", "note"], *ROWS]), job=reader), reader)


def test_a_table_with_a_huge_header_stays_whole():
    names = [f"{n:040}" for n in range(2000)]
    chunks = parts(written([names, *[["x"] * 2000] * 3]), size=1000)
    assert [dict.fromkeys(names, "x")] * 3 == read(chunks)


def test_a_header_that_later_parts_lack_is_an_error():
    chunks = parts("a,b\n" + "1,2\n" * 20 + "c,d\n" + "3,4\n" * 20)
    with pytest.raises(BadRow, match=r"without the header.*ddfs push"):
        read(chunks, partial(csv_reader, skip=21))


def test_a_table_that_was_split_as_lines_needs_the_names_of_its_columns():
    text = "stop,n\n" + "".join(f"s{n},{n}\n" for n in range(50))
    with pytest.warns(UserWarning, match=r"stops.txt looks like a table.*--reader csv"):
        chunks = parts(text, "stops.txt", size=50)
    with pytest.raises(BadRow, match=r"without the header.*--reader csv"):
        read(chunks)
    expected = list(csv.DictReader(io.StringIO(text)))
    assert expected == read(chunks, partial(csv_reader, header=["stop", "n"], skip=1))
    assert expected == read(parts(text, "stops.txt", reader="csv"))


@pytest.mark.parametrize("off", [False, csv.QUOTE_NONE])
def test_a_quote_that_joins_tsv_rows_is_refused(off):
    text = 'n\tsize\n1\t"big\n2\tsmall\n3\t7"\n'
    with pytest.raises(ValueError, match=r"line 2: a quote joins 3 lines.*quoting=False"):
        read(parts(text))
    assert 1 == len(read(parts(text), partial(csv_reader, quoting=True)))
    chunks = parts(text, size=1, reader="tsv")
    assert 4 == len(chunks)
    sizes = [row["size"] for row in read(chunks, partial(csv_reader, quoting=off))]
    assert ['"big', "small", '7"'] == sizes


def test_a_converted_table_is_not_decoded_twice():
    chunks = parts("städte\nKöln\nTölz\n", size=1, encoding="latin-1")
    expected = [{"städte": "Köln"}, {"städte": "Tölz"}]
    assert expected == read(chunks, partial(csv_reader, encoding="latin-1"))
