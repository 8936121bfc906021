"""A file that changes while it is stored is stored in one version, or refused by name."""

import os

import pytest

from peerdisco.client import BadInput, Job, result_iterator
from peerdisco.client.results import records_or_lines
from peerdisco.client.storage.chunks import Piece

pytestmark = pytest.mark.ci

OLD = b"old line\n" * 20_000
NEW = b"a newer line\n" * 20_000


def replace(path):
    path.with_name("next").write_bytes(OLD[:5000] + b"n" + OLD[5001:])
    path.with_name("next").replace(path)


def overwrite(path):
    with path.open("r+b") as file:
        file.seek(5000)
        file.write(b"n")
    os.utime(path, (1, 1))  # the clock of files is coarse


def rewrite_longer(path):
    path.write_bytes(NEW)


def truncate(path):
    os.truncate(path, 90)


def grow(path):
    with path.open("ab") as file:
        file.write(NEW)


@pytest.fixture
def log(tmp_path):
    (tmp_path / "app.log").write_bytes(OLD)
    return tmp_path / "app.log"


def before_the_upload(monkeypatch, change, path):
    """Change a file after it was measured: when a push is sent, or a chunk's first line is read."""
    opened, pending = Piece.open, [change]

    def changed(piece, *more):
        if piece.path == path and pending:
            pending.pop()(path)
        return opened(piece, *more)

    monkeypatch.setattr(Piece, "open", changed)
    monkeypatch.setattr("peerdisco.client.storage.chunking.UPLOADS_MAX", 1)


WAYS = {
    "push": lambda ddfs, path: ddfs.push("t", path),
    "chunk": lambda ddfs, path: ddfs.chunk("t", path, chunk_size=50_000),
    "send": lambda ddfs, path: Job(peer=ddfs.cluster).run(input=[path], map=lambda *_: []),
}


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("change", [replace, overwrite, rewrite_longer, truncate])
def test_a_changed_file_is_refused_by_name(ddfs, log, monkeypatch, way, change):
    before_the_upload(monkeypatch, change, log)
    with pytest.raises(BadInput, match=r"app\.log was \w+ while it was being read"):
        WAYS[way](ddfs, log)
    assert not ddfs.exists("t")


@pytest.mark.parametrize("way", ["push", "chunk"])
def test_a_growing_file_is_stored_as_it_was_at_first(ddfs, log, monkeypatch, way):
    before_the_upload(monkeypatch, grow, log)
    WAYS[way](ddfs, log)
    lines = result_iterator("tag://t", reader=records_or_lines, peer=ddfs.cluster)
    assert OLD.decode() == "".join(lines)


def test_a_file_that_is_rewritten_under_a_reader_is_refused(ddfs, log):
    def reader(file, size, url):
        yield file.readline()
        rewrite_longer(log)
        yield from file

    with pytest.raises(BadInput, match=r"app\.log was rewritten"):
        ddfs.chunk("t", log, reader=reader)


def edit_and_grow(path):
    with path.open("r+b") as file:
        for offset in (9000, 171_000):
            file.seek(offset)
            file.write(b"new")
    grow(path)


def test_a_file_that_is_edited_and_grows_under_a_reader_is_refused(ddfs, log):
    def reader(file, size, url):
        yield file.read(18_000)
        edit_and_grow(log)
        yield from file

    with pytest.raises(BadInput, match=r"app\.log was rewritten"):
        ddfs.chunk("t", log, reader=reader)
    log.write_bytes(OLD)
    with pytest.raises(OSError, match=r"app\.log was rewritten"):
        Job().run(
            runner="inline", input=[f"file://{log}"], map=lambda *_: [], map_reader=reader
        ).result()


def test_a_file_that_is_edited_and_grows_between_two_chunks_is_refused(ddfs, log, monkeypatch):
    opened = Piece.open

    def changed(piece, *more):
        if piece.path == log and piece.stop == len(OLD):
            edit_and_grow(log)
        return opened(piece, *more)

    monkeypatch.setattr(Piece, "open", changed)
    monkeypatch.setattr("peerdisco.client.storage.chunking.UPLOADS_MAX", 1)
    with pytest.raises(BadInput, match=r"app\.log was rewritten"):
        ddfs.chunk("t", log, chunk_size=50_000)
    assert not ddfs.exists("t")
