"""Chunks of records from any input, in any format, and the errors of both."""

import bz2
import gzip
import io
import lzma
import random
from compression import zstd

import pytest
from hypothesis import given
from hypothesis import strategies as st

from peerdisco.client import BadInput, result_iterator
from peerdisco.client.storage.chunk_contents import line_blocks
from peerdisco.dataflow.formats import DISCO_STREAM, RECORD_STREAM, TEXT_CHUNK, detect

LINES = [f"line {number} {'x' * (number % 50)}\n" for number in range(20_000)]
TEXT = "".join(LINES).encode()


def words(fd, size, url):
    for line in fd:
        yield from line.decode().split()


def pairs(fd, size, url, params):
    assert params is None
    for number, line in enumerate(fd):
        yield number, line.decode()


def content(ddfs, url):
    return ddfs.cluster.open_blob(url.removeprefix("blob:")).read()


def stored(ddfs, urls):
    """The records of each chunk."""
    return [list(result_iterator([entry], peer=ddfs.cluster)) for entry in urls]


@pytest.mark.parametrize(
    "compress",
    [bytes, gzip.compress, bz2.compress, lzma.compress, zstd.compress],
    ids=["plain", "gzip", "bzip2", "xz", "zstd"],
)
def test_inputs_of_every_compression_are_decompressed(ddfs, tmp_path, compress):
    path = tmp_path / "no-telling-name"
    path.write_bytes(data := compress("".join(LINES[:2000]).encode()))
    for source in (path, str(path), f"file://{path}", io.BytesIO(data)):
        _, urls = ddfs.chunk("t", [source], chunk_size=15_000)
        chunks = stored(ddfs, urls)
        assert len(chunks) > 2
        assert [line for chunk in chunks for line in chunk] == LINES[:2000]


def test_inputs_and_chunks_keep_their_order(ddfs, tmp_path):
    paths = []
    for number in range(6):
        paths.append(tmp_path / f"{number}")
        data = "".join(LINES[number * 1000 : (number + 1) * 1000]).encode()
        paths[-1].write_bytes(gzip.compress(data) if number % 2 else data)
    tag, urls = ddfs.chunk("t", paths, chunk_size=20_000)
    assert [list(entry) for entry in tag.urls] == urls
    assert [line for chunk in stored(ddfs, urls) for line in chunk] == LINES[:6000]
    assert all(detect(content(ddfs, url)) is TEXT_CHUNK for url, _ in urls)


@pytest.mark.parametrize("form", ["zstd", "disco"])
def test_records_of_any_reader_are_chunked_without_splitting(ddfs, form):
    written = {"zstd": RECORD_STREAM, "disco": DISCO_STREAM}[form]
    random_words = random.Random(3).randbytes(200_000).hex()
    text = "\n".join(random_words[at : at + 40] for at in range(0, len(random_words), 40)).encode()
    _, urls = ddfs.chunk("w", io.BytesIO(text), reader=words, chunk_size=30_000, format=form)
    records = [record for chunk in stored(ddfs, urls) for record in chunk]
    expected = text.decode().split()
    assert len(urls) > 3
    assert expected == records
    assert all(detect(content(ddfs, url)) is written for [url] in urls)
    _, urls = ddfs.chunk("p", io.BytesIO(b"a\nb\n"), reader=pairs, format=form)
    assert stored(ddfs, urls) == [[(0, "a\n"), (1, "b\n")]]


@pytest.mark.parametrize("form", ["plain", "disco", "zstd"])
def test_lines_are_read_from_every_format(ddfs, form):
    size = 20_000 if form == "disco" else 100_000
    _, urls = ddfs.chunk("t", io.BytesIO(TEXT), format=form, chunk_size=size)
    assert len(urls) > 1
    if form == "plain":
        blobs = [content(ddfs, url) for [url] in urls]
        assert b"".join(blobs) == TEXT
        assert all(blob.endswith(b"\n") for blob in blobs)
    else:
        assert [line for chunk in stored(ddfs, urls) for line in chunk] == LINES


@pytest.mark.ci
def test_an_input_without_records_makes_no_chunk(ddfs, tmp_path):
    (tmp_path / "empty").write_bytes(b"")
    for form in ("zstd", "plain", "disco"):
        tag, urls = ddfs.chunk("t", [tmp_path / "empty", io.BytesIO()], format=form)
        assert (urls, tag.urls) == ([], ())


@pytest.mark.ci
def test_a_record_over_the_limit_is_located(ddfs, tmp_path):
    path = tmp_path / "data"
    path.write_bytes(b"short\n" * 10 + b"x" * 500 + b"\n" + b"short\n" * 10)
    for source in (path, io.BytesIO(path.read_bytes())):
        with pytest.raises(BadInput, match="the line at byte 60 exceeds 400 bytes"):
            ddfs.chunk("t", [source], max_record_size=400)
    with pytest.raises(BadInput, match=r"data: record 11, which ends at or before byte \d+,"):
        ddfs.chunk("t", [path], reader=words, max_record_size=400)
    with pytest.raises(BadInput, match="around byte 100 exceeds 400"):
        ddfs.chunk("t", [path], chunk_size=100, max_record_size=400)
    _, urls = ddfs.chunk("t", [path], max_record_size=501)
    assert len(urls) == 1
    assert len(list(ddfs.list())) == 1


@pytest.mark.ci
def test_damaged_inputs_and_failing_readers_change_no_tag(ddfs, tmp_path):
    def fails(fd, size, url):
        yield "one"
        raise KeyError("two")

    for number, data in enumerate(
        [
            gzip.compress(TEXT)[:-9],
            bz2.compress(TEXT)[:-9],
            lzma.compress(TEXT, preset=0)[:-9],
            zstd.compress(TEXT)[:-9],
            gzip.compress(TEXT)[:100] + b"\0" * 100,
            bz2.compress(TEXT)[:100] + b"\0" * 100,
            b"\x28\xb5\x2f\xfd" + b"\xff" * 100,
        ]
    ):
        path = tmp_path / f"damaged-{number}"
        path.write_bytes(data)
        with pytest.raises(BadInput, match=f"damaged-{number} is damaged or truncated"):
            ddfs.chunk("t", [path], chunk_size=300_000)
    with pytest.raises(BadInput, match="failed after 1 record: KeyError: 'two'"):
        ddfs.chunk("t", io.BytesIO(b"x"), reader=fails)
    with pytest.raises(BadInput, match="cannot be pickled"):
        ddfs.chunk("t", io.BytesIO(b"x"), reader=lambda fd, size, url: [fd], format="disco")
    with pytest.raises(BadInput, match="records, not lines"):
        ddfs.chunk("t", io.BytesIO(b"x"), reader=words, format="plain")
    with pytest.raises(BadInput, match="zstd, plain, disco"):
        ddfs.chunk("t", io.BytesIO(b"x"), format="rar")
    with pytest.raises(FileNotFoundError):
        ddfs.chunk("t", [tmp_path / "damaged-0", tmp_path / "nowhere"])
    assert not ddfs.exists("t")


@pytest.mark.ci
def test_an_input_with_the_url_of_a_blob_is_fetched(ddfs):
    blob = ddfs.cluster.put_blob(gzip.compress(b"one\ntwo\n"))
    _, urls = ddfs.chunk("t", [f"blob:{blob.id}"])
    assert stored(ddfs, urls) == [["one\n", "two\n"]]


@pytest.mark.ci
def test_chunks_of_lines_can_be_chunked_again_and_other_records_are_refused(ddfs, tmp_path):
    def lines(fd, size, url):
        return (line.decode() for line in fd)

    _, [[url]] = ddfs.chunk("disco", io.BytesIO(TEXT), format="disco")
    (tmp_path / "chunk").write_bytes(content(ddfs, url))
    ddfs.chunk("records", io.BytesIO(TEXT), reader=lines)
    for source in ("tag://disco", "tag://records", tmp_path / "chunk"):
        _, urls = ddfs.chunk("t", source)
        assert [line for chunk in stored(ddfs, urls) for line in chunk] == LINES
    ddfs.chunk("pairs", io.BytesIO(TEXT), reader=pairs)
    with pytest.raises(BadInput, match="records are not lines of text"):
        ddfs.chunk("u", "tag://pairs")
    assert not ddfs.exists("u")


def test_the_blobs_of_a_tag_can_be_chunked_again(ddfs):
    ddfs.chunk("small", io.BytesIO(TEXT), chunk_size=200_000)
    ddfs.push("more", io.BytesIO(gzip.compress(b"the end\n")))
    ddfs.put("all", ["tag://small", "tag://more"])
    _, urls = ddfs.chunk("plain", "tag://all", format="plain", chunk_size=10**9)
    assert len(urls) > 1, "blobs are not joined"
    records = b"".join(content(ddfs, url) for [url] in urls)
    assert records == TEXT + b"the end\n"


@given(
    text=st.text("ab\n", max_size=200).map(str.encode),
    size=st.integers(1, 30),
    limit=st.integers(1, 40),
)
def test_blocks_of_lines_split_no_line_and_find_every_long_one(text, size, limit):
    lines = list(io.BytesIO(text))
    longest = max(map(len, lines), default=0)
    if longest > limit:
        first = next(at for at, line in enumerate(lines) if len(line) > limit)
        place = len(b"".join(lines[:first])) + 7
        with pytest.raises(BadInput, match=f"the line at byte {place} exceeds"):
            list(line_blocks(io.BytesIO(text), "input", limit, 7, size))
        return
    blocks = list(line_blocks(io.BytesIO(text), "input", limit, 7, size))
    assert b"".join(blocks) == text
    assert all(block.endswith(b"\n") for block in blocks[:-1])
