"""`ddfs://` through the interface of fsspec."""

import contextlib
import io
import random
import re
import tomllib
from pathlib import Path
from typing import Any

import fsspec
import pytest
from fsspec.core import OpenFile

from peerdisco.client import BadInput, Refused, TokenNeeded
from peerdisco.client.filesystem import DDFSFileSystem, tag_of
from peerdisco.client.storage import parts
from peerdisco.node.api.storage.blobs import BlobsApi

LINES = [f"line {number} {'x' * (number % 60)}\n" for number in range(30_000)]
TEXT = "".join(LINES).encode()


@pytest.mark.ci
def test_the_package_registers_the_protocol():
    project = tomllib.loads((Path(__file__).parents[3] / "pyproject.toml").read_text())["project"]
    assert project["entry-points"]["fsspec.specs"] == {
        "ddfs": f"{DDFSFileSystem.__module__}:{DDFSFileSystem.__qualname__}"
    }


@pytest.mark.ci
def test_a_file_is_written_when_it_is_closed(files):
    with files.open("ddfs://logs/2026", "wb", block_size=1000) as file:
        file.write(TEXT[:5000])
        file.write(TEXT[5000:])
        assert not files.exists("logs/2026")
    assert files.cat("logs/2026") == TEXT
    assert files.ddfs.exists("logs:2026")
    with files.open("logs/2026", "rt", newline="") as file:
        assert list(file) == LINES
    with files.open("logs/2026", "wt") as file:
        file.write("new")
    assert files.cat_file("ddfs://logs:2026") == b"new"
    files.pipe_file("empty", b"")
    assert (files.cat("empty"), files.info("empty")["size"]) == (b"", 0)


@pytest.mark.ci
@pytest.mark.parametrize("mode", ["wb", "wt"])
@pytest.mark.parametrize("opened_by", ["the file system", "fsspec.open"])
def test_a_file_whose_with_block_fails_changes_nothing(files, puts, opened_by, mode):
    files.pipe_file("t", b"old")
    opened = files.open("t", mode) if opened_by == "the file system" else OpenFile(files, "t", mode)
    text: Any = "half of the new contents"

    def write():
        with contextlib.suppress(RuntimeError), opened as file:
            file.write(text if "t" in mode else text.encode())
            raise RuntimeError

    with pytest.warns(UserWarning, match="t was not written and is unchanged: RuntimeError"):
        write()
    assert files.cat("t") == b"old"
    assert len(puts.blobs) == 1


@pytest.mark.ci
@pytest.mark.parametrize("mode", ["wb", "wt"])
def test_a_file_that_is_never_closed_changes_nothing(files, mode):
    files.pipe_file("t", b"old")
    with pytest.warns(UserWarning, match="it was not closed"):
        files.open("t", mode).write("half" if "t" in mode else b"half")
    assert files.cat("t") == b"old"


@pytest.mark.ci
def test_a_file_may_be_written_while_an_error_is_handled(files):
    try:
        files.cat("t")
    except FileNotFoundError:
        with files.open("t", "wt") as file:
            file.write("new")
    assert files.cat("t") == b"new"


@pytest.mark.ci
def test_files_are_written_in_transactions_and_replaced_as_a_whole(files):
    files.pipe_file("t", b"old")
    with files.transaction, files.open("t", "wb") as file:
        file.write(b"in a transaction")
    assert files.cat("t") == b"in a transaction"
    with pytest.raises(Refused), files.open("t", "xb") as file:
        file.write(b"there is one already")
    with pytest.raises(ValueError, match="replaced as a whole"):
        files.open("t", "ab")


@pytest.mark.ci
def test_each_part_of_a_long_tag_is_fetched_once(files, monkeypatch):
    monkeypatch.setattr(parts, "PARTS_CACHED_MAX", 2)
    files.ddfs.chunk("t", io.BytesIO(TEXT), chunk_size=200_000)
    assert len(files.ddfs.urls("t")) > 2
    assert files.info("t")["size"] == len(TEXT)
    monkeypatch.setattr(BlobsApi, "send", None)  # who is asked again cannot tell
    assert files.info("t")["size"] == len(TEXT)


@pytest.mark.parametrize("cache", ["readahead", "blockcache", "bytes", "none"])
def test_any_range_of_a_chunked_tag_is_read_without_the_rest(files, cache):
    files.ddfs.chunk("t", io.BytesIO(TEXT), chunk_size=200_000)
    files.ddfs.push("raw", io.BytesIO(b"-- the last part\n"))
    files.ddfs.put("both", ["tag://t", "tag://raw"])
    whole = TEXT + b"-- the last part\n"
    assert files.info("both")["size"] == len(whole)
    assert len(files.ddfs.urls("t")) > 3
    rng = random.Random(5)
    with files.open("both", cache_type=cache, block_size=10_000) as file:
        for _ in range(10):
            start = rng.randrange(len(whole))
            size = rng.choice([1, 100, 60_000])
            file.seek(start)
            assert file.read(size) == whole[start : start + size]
        file.seek(0)
        assert file.read() == whole
    assert files.cat_file("both", start=-30, end=-10) == whole[-30:-10]
    assert files.read_block("both", 100, 50, delimiter=b"\n").endswith(b"\n")


@pytest.mark.parametrize("form", ["disco", "zstd"])
def test_lines_stored_as_records_are_read_as_text(files, form):
    def lines(fd, size, url):
        return (line.decode() for line in fd)

    # So many lines that a chunk has several parts.
    text = (b"%s\n" % random.Random(5).randbytes(60).hex().encode()) * 20_000
    files.ddfs.chunk("t", io.BytesIO(text + b"the end"), reader=lines, format=form)
    assert files.info("t")["size"] == len(text) + 7
    assert files.cat("t") == text + b"the end"
    rng = random.Random(5)
    for _ in range(10):
        start = rng.randrange(len(text))
        stop = start + rng.choice([1, 100, 60_000, 1_500_000])
        assert files.cat_file("t", start=start, end=stop) == (text + b"the end")[start:stop]


@pytest.mark.ci
def test_records_other_than_lines_are_not_a_file(files):
    files.ddfs.chunk("t", io.BytesIO(b"a b"), reader=lambda fd, size, url: fd.read().split())
    with pytest.raises(BadInput, match="records are not lines of text"):
        files.open("t")
    assert (files.info("t")["size"], files.isfile("t"), files.isdir("t")) == (None, True, False)


@pytest.mark.ci
def test_colons_become_slashes_and_directories_are_implied(files):
    for name in ("logs:2026:11", "logs:2026:12", "logs:2025", "logs", "table"):
        files.ddfs.tag(name, [])
    assert files.ls("", detail=False) == ["logs", "table"]
    assert files.ls("ddfs://logs", detail=False) == ["logs/2025", "logs/2026"]
    assert [entry["type"] for entry in files.ls("logs")] == ["file", "directory"]
    assert files.ls("table", detail=False) == ["table"]
    assert files.glob("logs/*/1*") == ["logs/2026/11", "logs/2026/12"]
    assert files.glob("ddfs://logs/**") == [
        "logs/2025",
        "logs/2026",
        "logs/2026/11",
        "logs/2026/12",
    ]
    assert files.find("logs/2026") == ["logs/2026/11", "logs/2026/12"]
    assert (files.isdir("logs/2026"), files.isfile("logs"), files.isfile("logs/2026")) == (
        True,
        True,
        False,
    )
    files.pipe_file("table.csv", b"a,b")
    assert files.ddfs.exists("table@csv")
    assert files.glob("*.csv") == ["table.csv"]
    assert files.cat("ddfs://table@csv") == b"a,b"
    assert not files.exists("log")
    with pytest.raises(FileNotFoundError):
        files.info("log")
    with pytest.raises(FileNotFoundError):
        files.ls("log")
    with pytest.raises(FileNotFoundError):
        files.open("log")


@pytest.mark.ci
@pytest.mark.parametrize(
    "path",
    ["table/b=x/part.0.parquet", "a b/c%20d", "zwölf/\udcff", "1..20.csv", "a...20/x..=", "a..b"],
)
def test_names_that_are_invalid_for_tags_are_escaped(files, path):
    files.pipe_file(path, b"x")
    [tag] = files.ddfs.list()
    assert re.fullmatch(r"[A-Za-z0-9_\-@:]+", tag)
    assert files.find("") == [path]
    assert files.cat(f"ddfs://{path}") == files.cat(tag) == b"x"
    folder = path.rpartition("/")[0]
    assert files.ls(folder, detail=False) == [path]
    assert files.exists(folder)


@pytest.mark.ci
def test_files_are_copied_moved_and_removed(files, puts):
    files.pipe({"a/1": b"one", "a/2": b"two"})
    files.cp_file("a/1", "b/1")
    files.mv("a/2", "b/2")
    assert files.find("") == ["a/1", "b/1", "b/2"]
    assert len(puts.blobs) == 2
    with pytest.raises(IsADirectoryError):
        files.rm("b")
    for everything in ("ddfs://", "/", ["b", ""]):
        with pytest.raises(ValueError, match="every tag"):
            files.rm(everything, recursive=True)
    files.rm("b", recursive=True)
    files.rm("ddfs://a/1")
    assert files.find("") == []
    with pytest.raises(FileNotFoundError):
        files.rm("a/1")
    with pytest.raises(FileNotFoundError):
        files.rm_file("a/1")


@pytest.mark.ci
def test_a_tag_whose_name_looks_escaped_is_unambiguous(files):
    files.ddfs.tag("x@@41", [["raw://"]])
    files.pipe_file("xA", b"x")
    found = files.find("")
    assert len(found) == 2
    assert [tag_of(path) for path in found].count("xA") == 1


@pytest.mark.ci
def test_info_has_version_owner_and_time(files):
    files.pipe_file("info", b"x")
    first, key = files.info("info"), files.ukey("info")
    assert (first["version"], first["size"]) == (1, 1)
    assert "@" in first["owner"]
    assert files.modified("info") == files.created("info") == first["modified"]
    files.pipe_file("info", b"y")
    assert files.ukey("info") != key


@pytest.mark.ci
def test_protected_tags_are_files_too(files, servers):
    peer = servers.addresses[0]
    mine = fsspec.filesystem("ddfs", peer=peer, token="s3cret", skip_instance_cache=True)
    mine.pipe_file("t", b"x")
    assert mine.cat("t") == b"x"
    assert files.exists("t")
    with pytest.raises(TokenNeeded):
        files.cat("t")
    assert fsspec.open("ddfs://t", "rb", peer=peer, token="s3cret").open().read() == b"x"
    mine.ddfs.cluster.session.close()


@pytest.mark.ci
def test_a_tag_without_blobs_is_not_a_file(files):
    files.ddfs.put("t", ["raw://x"])
    with pytest.raises(BadInput, match="raw://x is not a blob"):
        files.open("t")
