"""Chunked texts keep every line, row and word unchanged."""

import csv
import gzip
import io
import lzma
import warnings
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest

from peerdisco.client import BadInput, Job, result_iterator
from peerdisco.dataflow.texts.csv_rows import csv_reader
from peerdisco.dataflow.texts.lines import FRAME_BYTES, LinesWriter
from peerdisco.dataflow.texts.streams import blocks_of_lines

Write = Callable[[str, bytes], Path]
SIZES = {"zstd": 20_000, "plain": 20_000, "disco": 1000}
"""Of chunks; those of Disco's format count after compression."""
FORMATS = list(SIZES)


@pytest.fixture
def write(tmp_path):
    def make(name, content):
        (tmp_path / name).write_bytes(content)
        return tmp_path / name

    return make


@pytest.fixture(autouse=True)
def no_warning():
    with warnings.catch_warnings():
        warnings.simplefilter("error")
        yield


def text(ddfs, tag="t"):
    """All of a tag, or of entries, as a file."""
    from peerdisco.client.storage.parts import PartCache

    whole = PartCache(ddfs.cluster).of(ddfs.blobs(tag) if isinstance(tag, str) else tag)
    return whole.read(0, whole.size)


@pytest.mark.ci
@pytest.mark.parametrize("form", FORMATS)
def test_the_last_line_of_a_file_is_not_joined_with_the_next_file(ddfs, write, form):
    files = [write("1", b"a\nb"), write("2.gz", gzip.compress(b"c")), write("3", b"d\n")]
    _, urls = ddfs.chunk("t", files, format=form)
    assert text(ddfs) == b"a\nb\nc\nd\n"
    assert [ddfs.cluster.open_blob(url[0][5:]).read() for url in urls if form == "plain"] == (
        [b"a\nb\n", b"c\n", b"d\n"] if form == "plain" else []
    )


def of_the_first_release(ddfs, content, chunk_bytes=1 << 30):
    """The URLs of the chunks that the first release made of a text."""
    urls, file, writer = [], io.BytesIO(), None
    for block in blocks_of_lines(io.BytesIO(content), 1 << 30, min(FRAME_BYTES, chunk_bytes)):
        if writer is None:
            file = io.BytesIO()
            writer = LinesWriter(file)
        writer.write(block)
        if writer.size >= chunk_bytes:
            writer.close()
            urls.append(ddfs.cluster.put_blob(file.getvalue()).url)
            writer = None
    if writer is not None:
        writer.close()
        urls.append(ddfs.cluster.put_blob(file.getvalue()).url)
    return urls


@pytest.mark.ci
def test_chunks_of_the_first_release_are_not_joined(ddfs):
    urls = [of_the_first_release(ddfs, each)[0] for each in (b"a\nb", b"c", b"d\n", b"e")]
    ddfs.put("t", urls)
    assert text(ddfs) == b"a\nb\nc\nd\ne"
    assert len(ddfs.chunk("anew", "tag://t", format="plain")[1]) == 4
    assert text(ddfs, "anew") == b"a\nb\nc\nd\ne\n"


TABLE = [[f"id{n}", "first line\nsecond" * (n % 3), "x" * 20] for n in range(1500)]


def table(rows=TABLE):
    file = io.StringIO(newline="")
    csv.writer(file).writerows([["id", "note", "more"], *rows])
    return file.getvalue().encode()


@pytest.mark.quick("plain-notes.csv")
@pytest.mark.parametrize(
    ("form", "name"),
    [
        *((form, "notes.csv") for form in FORMATS),
        ("plain", "NOTES.CSV"),
        ("plain", "notes.csv.gz"),
        ("disco", "notes.tsv.xz"),
        ("zstd", "notes.csv.gz"),
        ("zstd", "notes"),
    ],
)
def test_no_row_of_a_table_is_split(ddfs, write, form, name):
    packs: dict[str, Callable[[bytes], bytes]] = {".gz": gzip.compress, ".xz": lzma.compress}
    pack = packs.get(Path(name).suffix, bytes)
    reader = "csv" if name == "notes" else None
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # of formats that cannot have the header in later chunks
        _, urls = ddfs.chunk(
            "t", write(name, pack(table())), chunk_size=SIZES[form], reader=reader, format=form
        )
    assert len(urls) > 2
    rows = []
    for entry in urls:
        chunk = text(ddfs, [entry]).decode()
        rows += list(csv.reader(io.StringIO(chunk, newline="")))
    assert rows[1:] == TABLE
    assert text(ddfs) == table()


@pytest.mark.quick
def test_a_job_reads_the_rows_of_three_files_by_their_own_headers(ddfs, write):
    files = [
        write("1.csv", table(TABLE[:900])),
        write("2.csv", b"note,id,more\r\nlast,id900,y"),
        write("3.csv", table(TABLE[901:])),
    ]
    _, urls = ddfs.chunk("t", files, chunk_size=10_000)
    rows = list(result_iterator(urls, reader=csv_reader, peer=ddfs.cluster))
    assert [row["id"] for row in rows] == [row[0] for row in TABLE]
    assert rows[900] == {"id": "id900", "note": "last", "more": "y"}
    ddfs.chunk("again", "tag://t", chunk_size=15_000)
    again = result_iterator(ddfs.urls("again"), reader=csv_reader, peer=ddfs.cluster)
    assert list(again) == rows


@pytest.mark.ci
def test_an_unclosed_quote_is_located_with_a_hint(ddfs, write):
    path = write("sizes.csv", b'id,size\n1,"5 inches\n' + b"2,x\n" * 1000)
    with pytest.raises(BadInput, match=r"sizes.csv: the row at byte 8 .* quote.*reader='lines'"):
        ddfs.chunk("t", path, max_record_size=1000, chunk_size=1000)
    assert not ddfs.exists("t")
    ddfs.chunk("t", path, max_record_size=1000, chunk_size=1000, reader="lines")
    assert text(ddfs) == path.read_bytes()
    with pytest.raises(
        BadInput, match="invalid reader 'rows': use 'csv', 'tsv', 'lines' or a function"
    ):
        ddfs.chunk("t", path, reader="rows")


@pytest.mark.parametrize(
    ("form", "encoding"),
    [("zstd", "utf-8-sig"), ("plain", "utf-8-sig"), ("plain", "utf-16"), ("disco", "utf-32")],
)
def test_a_text_of_any_encoding_is_stored_as_utf8(ddfs, write, form, encoding):
    words = "".join(f"Müller {number}\n日本\n" for number in range(3000))
    for name in ("a.txt", "a.csv"):
        _, urls = ddfs.chunk(
            "t",
            write(name, words.encode(encoding)),
            format=form,
            chunk_size=SIZES[form],
            reader="lines",
        )
        assert text(ddfs) == words.encode()
        assert len(urls) > 1
        ddfs.delete("t")


@pytest.mark.ci
def test_an_encoding_may_be_specified_and_must_exist(ddfs, write):
    path = write("names.csv", "id;name\n1;Müller\n".encode("latin-1"))
    ddfs.chunk("t", path, encoding="latin-1")
    assert text(ddfs) == "id;name\n1;Müller\n".encode()

    def whole(file, size, url):
        yield file.read().decode()

    ddfs.chunk("r", path, encoding="latin-1", reader=whole)
    assert list(result_iterator("tag://r", peer=ddfs.cluster)) == ["id;name\n1;Müller\n"]
    for wrong in ("latin-11", "hex"):
        with pytest.raises(BadInput, match=f"unknown text encoding '{wrong}'"):
            ddfs.chunk("t", path, encoding=wrong)


@pytest.mark.ci
@pytest.mark.parametrize("name", ["names.txt", "names.txt.gz", "names.csv"])
def test_invalid_bytes_are_kept_with_a_warning(ddfs, write, name):
    content = b"ok\n" * 9000 + b"M\xfcller\nM\xf6ller\n"
    path = write(name, gzip.compress(content) if name.endswith("gz") else content)
    with pytest.warns(UserWarning, match=rf"{name}: line 9001 is not valid UTF-8.*latin-1") as told:
        ddfs.chunk("t", [path, write("fine", b"ok\n")], chunk_size=9000)
    assert len(told) == 1
    assert text(ddfs) == content + b"ok\n"


def test_utf16_without_a_byte_order_mark_causes_a_warning(ddfs, write):
    path = write("a.txt", "a\nb\n".encode("utf-16-le"))
    with pytest.warns(UserWarning, match=r"a\.txt contains zero bytes.*utf-16-le"):
        Job(peer=ddfs.cluster).run(input=[path], map=lambda line, params: [])
    with pytest.warns(UserWarning, match=r"zero bytes") as told:
        ddfs.chunk("t", path)
    assert told[0].filename == __file__, "the line of the program"
    ddfs.put("t", [])
    ddfs.chunk("t", path, encoding="utf-16-le")
    assert text(ddfs) == b"a\nb\n"


@pytest.mark.quick
def test_unreadable_inputs_are_refused_before_anything_is_sent(ddfs, write, puts):
    fine = write("fine", b"line\n" * 10_000)
    for name, content in (("x.7z", b"7z\xbc\xaf\x27\x1c" + b"x" * 50), ("x.txt.Z", b"\x1f\x9dxyz")):
        with pytest.raises(BadInput, match=rf"{name}: it is .* unpack it first"):
            ddfs.chunk("t", [fine, write(name, content)], chunk_size=1000)
    assert not puts.asked
    assert not ddfs.exists("t")


@pytest.mark.quick
def test_an_update_sends_only_new_chunks(ddfs, write, puts):
    content = b"".join(b"line %d\n" % n for n in range(20_000))
    first = ddfs.chunk("t", write("app.log.1", content), chunk_size=30_000, update=True)
    assert (first.left_out, len(first[1]) > 3) == ([], True)
    received = puts.received
    twin = ddfs.chunk("t", write("app.log.2", content), chunk_size=30_000, update=True)
    assert (twin.left_out, len(twin[1])) == ([], len(first[1]))
    assert puts.received == received


@pytest.mark.quick
def test_an_update_adds_equal_chunks_that_a_file_has_gained(ddfs, write):
    ddfs.chunk("t", write("a.log", b"ok\n" * 20), chunk_size=30, update=True)
    grown = write("a.log", b"ok\n" * 50)
    ddfs.chunk("t", grown, chunk_size=30, update=True)
    assert ddfs.chunk("t", grown, chunk_size=30, update=True).left_out == ["a.log"]
    assert text(ddfs) == grown.read_bytes()


@pytest.mark.ci
def test_a_folder_is_refused_with_advice(ddfs, tmp_path):
    with pytest.raises(IsADirectoryError, match="pass the files in it"):
        ddfs.chunk("t", [tmp_path])


@pytest.mark.quick
@pytest.mark.parametrize(
    ("name", "content"),
    [
        ("no-end.txt", b"a\nb"),
        ("mark.txt", b"\xef\xbb\xbfa\nb\n"),
        ("long.csv", table()),
        ("lines.txt", b"line\n" * 20_000),
    ],
)
def test_an_update_recognizes_chunks_of_the_first_release(ddfs, write, name, content):
    ddfs.put("t", of_the_first_release(ddfs, content, 30_000))
    path = write(f"{name}.gz", gzip.compress(content))
    stored = ddfs.chunk("t", path, update=True, chunk_size=30_000)
    assert (stored.left_out, stored[1]) == ([f"{name}.gz"], [])


def test_pushed_files_are_returned_unchanged(ddfs, write):
    """Also files that look like chunks."""
    ddfs.chunk("chunk", write("a.txt", b"a\nb\n"))
    ddfs.chunk("disco", write("a.txt", b"a\nb\n"), format="disco")
    ddfs.chunk("records", write("a.txt", b"a\nb\n"), reader=lambda fd, size, url: [(1, 2)])
    for tag in ("chunk", "disco", "records"):
        content = ddfs.cluster.open_blob(ddfs.urls(tag)[0][0][5:]).read()
        ddfs.push("t", write(f"{tag}.bin", content))
        assert text(ddfs) == content
        assert [file.read() for file in ddfs.pull("t")] == [content]
        ddfs.delete("t")


@pytest.mark.ci
def test_rows_are_read_with_options(ddfs, write):
    ddfs.chunk("t", write("plain.csv", b"1,Rome\n2,Oslo\n"))
    reader = partial(csv_reader, header=["id", "city"])
    rows = list(result_iterator("tag://t", reader=reader, peer=ddfs.cluster))
    assert rows == [{"id": "1", "city": "Rome"}, {"id": "2", "city": "Oslo"}]


def test_a_header_below_an_empty_line_applies_to_all_chunks(ddfs, write):
    _, urls = ddfs.chunk("t", write("t.csv", b"\nid,city\n1,Rome\n2,Oslo\n"), chunk_size=1)
    assert len(urls) == 3
    cities = [row["city"] for file in ddfs.pull("t") for row in csv_reader(file)]
    assert sorted(cities) == ["Oslo", "Rome"]


@pytest.mark.ci
def test_a_reader_may_change_a_record_that_it_has_yielded(ddfs, write):
    def reader(file, size, url):
        row = {"fields": []}
        for line in file:
            row["fields"][:] = line.split()
            yield row

    _, urls = ddfs.chunk("t", write("rows", b"a\nb\n"), reader=reader)
    assert [{"fields": [b"a"]}, {"fields": [b"b"]}] == list(
        result_iterator(urls, peer=ddfs.cluster)
    )


@pytest.mark.ci
@pytest.mark.parametrize("form", ["zstd", "plain", "disco"])
def test_line_chunks_convert_to_csv_only_together_with_the_header_chunk(ddfs, tmp_path, form):
    expected = []
    for name in "ab":
        text = f"{name},note\n" + "".join(f'{n},"one\ntwo"\n' for n in range(40))
        (tmp_path / name).write_text(text)
        expected += csv.DictReader(io.StringIO(text))
    files = [tmp_path / "a", tmp_path / "b"]
    _, urls = ddfs.chunk("lines", files, reader="lines", chunk_size=100, format=form)
    assert len(ddfs.chunk("rows", "tag://lines", reader="csv", chunk_size=150)[1]) > 2
    assert expected == list(result_iterator("tag://rows", reader=csv_reader, peer=ddfs.cluster))
    ddfs.tag("later", urls[1:])
    with pytest.raises(BadInput, match=r"lines \d+ to \d+ of a: .*without the header"):
        ddfs.chunk("refused", "tag://later", reader="csv")
