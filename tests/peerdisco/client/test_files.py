"""Files and tags through `DDFS` and `Cluster`."""

import io
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from peerdisco.client import DDFS, BadInput, NotFound, result_iterator
from peerdisco.client.storage.chunks import choose_chunk_size, cut, whole
from peerdisco.node.api.storage import blobs

pytestmark = pytest.mark.ci


def test_files_are_pushed_and_pulled_unchanged(ddfs, tmp_path):
    first, second = tmp_path / "a", tmp_path / "b"
    first.write_bytes(b"one\n" * 1000)
    second.write_bytes(b"")
    tag, urls = ddfs.push("t", [first, str(second), io.BytesIO(b"three")])
    assert [list(entry) for entry in tag.urls] == ddfs.urls("t") == urls
    contents = [(file.url, len(file), file.read()) for file in ddfs.pull("t")]
    assert [data for _, _, data in contents] == [b"one\n" * 1000, b"", b"three"]
    assert [size for _, size, _ in contents] == [4000, 0, 5]
    assert [url for url, _, _ in contents] == [entry[0] for entry in urls]
    assert [DDFS.blob_name(entry[-1]) for entry in urls[:2]] == ["a", "b"]


def test_texts_are_chunked_on_line_ends(ddfs, tmp_path):
    text = b"".join(b"line %d\n" % number for number in range(20_000))
    path = tmp_path / "text"
    path.write_bytes(text)
    _, urls = ddfs.chunk("t", [path], chunk_size=50_000)
    chunks = [list(result_iterator([entry], peer=ddfs.cluster)) for entry in urls]
    assert len(chunks) > 3
    assert "".join(line for chunk in chunks for line in chunk) == text.decode()
    assert all(line.endswith("\n") for chunk in chunks for line in chunk)


def test_an_invalid_durability_is_refused_before_reading(ddfs):
    source = io.BytesIO(b"x\n")
    for put in (ddfs.push, ddfs.chunk):
        with pytest.raises(BadInput, match="invalid durability 'most': use local, quorum, all"):
            put("t", source, durability="most")
    with pytest.raises(BadInput, match="durability"):
        ddfs.cluster.put_blob(b"x", durability="")
    assert source.tell() == 0


def test_two_files_of_one_name_cannot_be_updated(ddfs, tmp_path):
    """The second one would be skipped silently."""
    paths = [tmp_path / part / "out" for part in "ab"]
    for path in paths:
        path.parent.mkdir()
        path.write_text(str(path))
    with pytest.raises(BadInput, match=r"would both be stored as .*:out"):
        ddfs.save("job@1", paths)
    assert not ddfs.exists(ddfs.job_tag("job@1"))
    ddfs.push("both", paths)
    assert len(list(ddfs.blobs("both"))) == 2


def test_tags_are_listed_tagged_replaced_and_deleted(ddfs):
    ddfs.tag("a:1", ["raw://x", ["raw://y", "raw://z"]])
    ddfs.tag("a:2", ["tag://a:1"])
    ddfs.tag("a:1", ["raw://x", "raw://new"], update=True)
    assert ddfs.urls("tag://a:1") == [["raw://new"], ["raw://x"], ["raw://y", "raw://z"]]
    assert ddfs.blobs("a:2") == ddfs.urls("a:1")
    assert list(ddfs.list("a:")) == ["a:1", "a:2"]
    ddfs.put("a:1", [])
    assert ddfs.urls("a:1") == []
    assert ddfs.exists("a:1")
    ddfs.delete("a:1")
    assert not ddfs.exists("a:1")
    ddfs.delete("a:1")
    assert ddfs.tag("a:1", "raw://x").urls == (("raw://x",),)


def test_reading_resumes_after_a_broken_connection(cluster, monkeypatch):
    data = bytes(range(256)) * 32768
    blob = cluster.put_blob(data)
    give, pieces = blobs.write_piece, []

    async def breaks(response, piece):
        pieces.append(piece)
        await give(response, piece)
        if len(pieces) == 1:
            raise ConnectionError("a disk caught fire")

    monkeypatch.setattr(blobs, "write_piece", breaks)
    with cluster.open_blob(blob.id) as file:
        assert len(file) == len(data)
        assert file.read() == data
    assert len(pieces) > 1


def test_reading_continues_at_another_node(cluster, servers):
    cluster.status()
    data = bytes(range(256)) * 65536
    blob = cluster.put_blob(data)
    with cluster.open_blob(blob.id) as file:
        head = file.read(10)
        cluster.session.close()
        servers.stop(0)
        assert head + file.read() == data


def test_a_missing_blob_is_not_found(cluster):
    with pytest.raises(NotFound), cluster.open_blob("b3-none") as file:
        file.read()


@given(st.binary(max_size=300), st.integers(1, 60))
def test_pieces_join_to_the_file_and_end_with_lines(tmp_path_factory, data, size):
    path = tmp_path_factory.getbasetemp() / "cut"
    path.write_bytes(data)
    pieces = list(cut(whole(path), size))
    contents = []
    for piece in pieces:
        with piece.open() as file:
            contents.append(file.read())
    assert b"".join(contents) == data
    assert all(content.endswith(b"\n") and len(content) >= size for content in contents[:-1])


def test_a_piece_looks_like_a_file(tmp_path):
    path = tmp_path / "x"
    path.write_bytes(b"0123456789")
    with replace(whole(path), start=2, stop=7).open() as file:
        assert file.seek(0, 2) == 5
        assert file.seek(1) == 1
        assert file.read() == b"3456"
        assert file.read() == b""


def test_a_file_without_line_ends_is_refused_with_a_hint(tmp_path, monkeypatch):
    path = tmp_path / "binary"
    path.write_bytes(b"x" * 5000)
    monkeypatch.setattr("peerdisco.client.storage.chunks.LINE_BYTES_MAX", 1000)
    with pytest.raises(BadInput, match="ddfs push"):
        list(cut(whole(path), 100))


def test_the_size_of_chunks_depends_on_the_cluster():
    assert choose_chunk_size(10, 4) == 1 << 20
    assert choose_chunk_size(64 << 20, 4) == 4 << 20
    assert choose_chunk_size(1 << 40, 4) == 32 << 20
    assert choose_chunk_size(1 << 30, 0) == 32 << 20
