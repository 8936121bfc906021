"""Storing a file under its name by one call."""

import asyncio
import gzip
from unittest.mock import AsyncMock
from urllib.error import HTTPError
from urllib.parse import urlencode
from urllib.request import Request, urlopen

import pytest

from peerdisco import DDFS
from peerdisco.node.api.storage import files
from peerdisco_dht import Storage, StorageFull

pytestmark = pytest.mark.ci


def post(node, tag, body, **query):
    url = f"http://{node.address}/api/v1/tags/{tag}/files?{urlencode(query)}"
    try:
        with urlopen(Request(url, body, {"X-Peerdisco": "1"}), timeout=60) as response:
            return response.status, ""
    except HTTPError as error:
        with error:
            return error.code, error.read().decode()


@pytest.fixture
def ddfs(whole_node):
    return DDFS(whole_node.address)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16"])
def test_a_table_gets_the_entries_of_ddfs_chunk(whole_node, ddfs, tmp_path, monkeypatch, encoding):
    monkeypatch.setattr(files, "CHUNK_BYTES", 1 << 20)
    rows = "".join(f'{number},"two\nlines {"é" * 90}"\n' for number in range(15_000))
    file = tmp_path / "my notes.csv"
    file.write_text(f"id,note\n{rows}7,last", encoding=encoding)
    ddfs.chunk(f"client:{encoding}", [file], chunk_size=1 << 20)
    assert 201 == post(whole_node, encoding, file.read_bytes(), name=file.name, chunk=1)[0]
    assert len(ddfs.urls(encoding)) > 1
    assert ddfs.urls(f"client:{encoding}") == ddfs.urls(encoding)


@pytest.mark.quick
def test_a_duplicate_file_name_is_refused_kept_or_replaced(whole_node, ddfs):
    def contents():
        return [file.read() for file in ddfs.pull("twice")]

    post(whole_node, "twice", b"other", name="b")
    post(whole_node, "twice", b"1", name="a")
    assert 409 == post(whole_node, "twice", b"2", name="a")[0]
    post(whole_node, "twice", b"3", name="a", existing="keep")
    assert [b"3", b"1", b"other"] == contents()
    post(whole_node, "twice", b"", name="a", existing="replace", chunk=1)
    assert [b"", b"other"] == contents()


@pytest.mark.quick
def test_a_file_that_is_added_while_another_is_replaced_stays(whole_node, ddfs, monkeypatch):
    post(whole_node, "shared", b"old", name="a")
    others = files._exclude_file

    async def overtaken(urls, name):
        monkeypatch.undo()
        await asyncio.to_thread(post, whole_node, "shared", b"added", name="b")
        return await others(urls, name)

    monkeypatch.setattr(files, "_exclude_file", overtaken)
    assert 201 == post(whole_node, "shared", b"new", name="a", existing="replace")[0]
    assert [b"new", b"added"] == [file.read() for file in ddfs.pull("shared")]


@pytest.mark.quick
@pytest.mark.parametrize(
    ("body", "query", "words"),
    [
        (b"a", {}, "invalid file name"),
        (b"a", {"name": "../a"}, "invalid file name"),
        (b"a", {"name": "a", "existing": "yes"}, "invalid existing"),
        (gzip.compress(b"a\n"), {"name": "a.gz", "chunk": 1}, "store it whole"),
        (b"a" * (5 << 20), {"name": "a", "chunk": 1}, "more than 4 MiB"),
    ],
    ids=["no name", "outside", "option", "compressed", "long line"],
)
def test_a_refused_upload_creates_no_tag(whole_node, ddfs, body, query, words):
    status, problem = post(whole_node, "refused", body, **query)
    assert 400 == status
    assert words in problem
    assert not ddfs.exists("refused")


@pytest.mark.quick
def test_a_browser_that_is_still_sending_learns_that_the_disk_is_full(whole_node, monkeypatch):
    monkeypatch.setattr(Storage, "put", AsyncMock(side_effect=StorageFull("the disk is full")))
    site = f"http://{whole_node.address}"
    headers = {"X-Peerdisco": "1", "Origin": site}
    with pytest.raises(HTTPError) as refusal:
        urlopen(Request(f"{site}/api/v1/tags/t/files?name=a", bytes(1 << 25), headers), timeout=60)
    with refusal.value as response:
        assert (507, True) == (response.code, b"disk is full" in response.read())


def test_only_a_clearly_false_dry_run_replaces_a_file(whole_node, ddfs):
    def replace(dry_run):
        status, _ = post(whole_node, "dry", b"new", name="a", existing="replace", dry_run=dry_run)
        return status, [file.read() for file in ddfs.pull("dry")]

    post(whole_node, "dry", b"old", name="a")
    for value in (1, "true", True, "YES"):
        assert (204, [b"old"]) == replace(value)
    assert (400, [b"old"]) == replace("maybe") == replace("")
    assert (201, [b"new"]) == replace(False)


def test_a_byte_order_mark_is_downloaded_again(whole_node):
    table = "id,city\n1,Köln\n".encode("utf-8-sig")
    assert 201 == post(whole_node, "marked", table, name="a.csv", chunk=1)[0]
    with urlopen(f"http://{whole_node.address}/api/v1/tags/marked/download") as download:
        assert download.read() == table


def test_a_parquet_table_accepts_no_other_format(whole_node):
    for name in ("a.parquet", "b.parquet"):
        assert 201 == post(whole_node, "table", b"PAR1", name=name)[0]
    for query in ({"dry_run": 1}, {"existing": "keep"}):
        status, reason = post(whole_node, "table", b"id\n1\n", name="c.csv", **query)
        assert (status, "is a Parquet table" in reason) == (400, True)
    for name in ("c.csv", "a.parquet", "d.csv"):
        assert 201 == post(whole_node, "mixed", b"1", name=name)[0]
