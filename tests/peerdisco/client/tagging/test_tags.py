"""Names and tokens of tags, nested tags, and the same methods for asyncio."""

import asyncio
import gc
import inspect
import io
import re
import tarfile
import threading

import pytest

from peerdisco.client import (
    DDFS,
    AsyncDDFS,
    InvalidTag,
    NoCluster,
    NotFound,
    Refused,
    TokenNeeded,
    result_iterator,
)
from peerdisco.client import ddfs as subject
from peerdisco.client.async_ddfs import _async_iterator_method
from peerdisco.client.jobs.inputs import find_inputs, push_inputs
from peerdisco.client.tagging.tagnames import (
    TagRef,
    canonizetag,
    istag,
    parse_tag,
    relativizetag,
    tagname,
)
from peerdisco_webui.http.wire import JSON_BYTES_MAX

pytestmark = pytest.mark.ci


@pytest.mark.quick
@pytest.mark.parametrize(
    ("written", "meant"),
    [
        ("a:b@c", TagRef("a:b@c")),
        ("tag://a:b@c", TagRef("a:b@c")),
        ("tag://host:8989/a", TagRef("a")),
        ("tag://me:s:3@host/a", TagRef("a", "s:3")),
        ("tag://s3cret@host/a@b", TagRef("a@b", "s3cret")),
        ("tag://me:@host/a", TagRef("a", "")),
        (["disco://h/x", "tag://a"], TagRef("a")),
    ],
)
def test_tags_are_named_in_several_ways(written, meant):
    assert parse_tag(written) == meant
    assert (tagname(written), canonizetag(written)) == (meant.name, f"tag://{meant.name}")
    assert istag(canonizetag(written))


@pytest.mark.quick
@pytest.mark.parametrize("written", ["", "a/b", "raw://x", "tag://", "tag://s3cret@h/", []])
def test_the_error_for_an_invalid_tag_hides_its_token(written):
    with pytest.raises(InvalidTag) as caught:
        parse_tag(written)
    assert "s3cret" not in str(caught.value)


def test_tokens_of_calls_win_over_those_of_urls_and_objects(cluster, ddfs, monkeypatch):
    ddfs.tag("t", ["raw://x"], token="a")
    for tag in (
        ddfs.get("t", token="a"),
        ddfs.get("tag://me:a@h/t"),
        DDFS(cluster, token="a").get("t"),
        DDFS(cluster, token="b").get("tag://me:a@h/t"),
        ddfs.get("tag://me:b@h/t", token="a"),
    ):
        assert tag.urls == (("raw://x",),)
    with pytest.raises(TokenNeeded):
        DDFS(cluster, token="a").get("t", token="b")
    assert ddfs.exists("t")
    ddfs.setattr("t", "ddfs:read-token", "r", token="a")
    assert ddfs.getattr("t", "ddfs:read-token", token="a") == "r"
    with pytest.raises(TokenNeeded):
        ddfs.getattr("t", "ddfs:write-token", token="r")
    with pytest.raises(TokenNeeded):
        ddfs.delete("t", token="r")
    ddfs.delattr("t", "ddfs:read-token", token="a")
    assert ddfs.get("t").urls == (("raw://x",),)
    monkeypatch.setenv("DDFS_WRITE_TOKEN", "a")
    ddfs.delete("t")
    assert not ddfs.exists("t")


def test_a_token_in_a_url_also_applies_to_nested_tags(ddfs):
    ddfs.push("inner", [(io.BytesIO(b"x"), "x")], token="a")
    ddfs.tag("outer", ["tag://inner"], "a")
    assert [file.read() for file in ddfs.pull("tag://me:a@h/outer")] == [b"x"]
    assert len(ddfs.blobs("tag://me:a@h/outer")) == 1


def test_a_token_in_a_url_is_not_stored_in_a_tag(ddfs):
    ddfs.tag("t", ["tag://me:s3cret@host/u", ["tag://me:s3cret@host/v"]])
    assert ddfs.urls("t") == [["tag://u"], ["tag://v"]]


def test_nested_tags_are_walked_despite_cycles(ddfs):
    ddfs.put("a", ["tag://b", "raw://1", "tag://c"])
    ddfs.put("b", ["raw://2", "tag://a"])
    ddfs.put("c", ["tag://b", "tag://gone"])
    assert ddfs.blobs("a") == [["raw://2"], ["raw://1"], ["raw://2"]]
    with pytest.raises(NotFound):
        ddfs.blobs("a", ignore_missing=False)
    assert ddfs.blobs("gone") == []
    with pytest.raises(NotFound):
        ddfs.blobs("gone", ignore_missing=False)
    paths = [tuple(tag.removeprefix("tag://") for tag in path) for path, _, _ in ddfs.walk("a")]
    assert paths == [("a",), ("a", "b"), ("a", "c"), ("a", "c", "b"), ("a", "c", "gone")]
    found = list(ddfs.findtags(["a", "c"]))
    assert [tag for tag, _, _ in found] == ["tag://a", "tag://c", "tag://b", "tag://gone"]
    assert found[2] == ("tag://b", ["tag://a"], [["raw://2"]])
    assert found[3] == ("tag://gone", [], [])
    with pytest.raises(NotFound):
        list(ddfs.findtags("a", ignore_missing=False))


def test_names_are_made_as_in_disco(ddfs):
    assert DDFS.safe_name("a/b c.gz") == "a_b_c_gz"
    assert DDFS.blob_name("disco://h/ddfs/vol0/blob/a7/log-1$5a-1-2") == "log-1"
    assert ddfs.save("job@1:2:3", io.BytesIO(b"x")) == "disco:job:results:job@1:2:3"
    assert [file.read() for file in ddfs.pull("disco:job:results:job@1:2:3")] == [b"x"]


def test_arguments_of_disco_programs_mean_the_same(cluster):
    ddfs = DDFS(master=cluster)
    oob = DDFS.job_oob("job@1")
    assert oob == "disco:job:oob:job@1"
    values = [(io.BytesIO(b"old"), "key"), (io.BytesIO(b"other"), "log.1")]
    ddfs.push(oob, values, 2, ["node-b"], 3, delayed=True)
    ddfs.push(oob, [(io.BytesIO(b"new"), "key")])
    assert [fd.read() for fd in ddfs.pull(oob, lambda name: name == "key")] == [b"new", b"old"]
    assert [fd.read() for fd in ddfs.pull(oob, lambda name: name == "log_1")] == [b"other"]
    ddfs.tag("arguments", [["raw://x"]], "s3cret")
    ddfs.setattr("arguments", "colour", "red", "s3cret")
    tag = ddfs.get("arguments", "s3cret")
    assert (tag["urls"], tag["user-data"]) == ([["raw://x"]], {"colour": "red"})
    assert re.fullmatch(r"arguments\$[0-9a-f]+-[0-9a-f]+-2", tag["id"])
    assert ddfs.getattr("arguments", "colour", "s3cret") == "red"
    for forgotten in ("url", "name"):
        with pytest.raises(KeyError):
            _ = tag[forgotten]
    assert relativizetag("tag://b", "tag://host/a") == relativizetag("b", "a") == "tag://b"


def test_a_blob_is_read_by_its_url_of_disco(ddfs):
    _, [[blob, named]] = ddfs.push("t", [(io.BytesIO(b"x=1\n"), "log")])
    assert named.startswith(f"disco://localhost/ddfs/vol0/blob/{blob.removeprefix('blob:')}/log$")
    read = result_iterator([named], reader=lambda fd, size, url: fd, peer=ddfs.cluster)
    assert list(read) == [b"x=1\n"]
    found = find_inputs(ddfs.cluster, [named, [named, "raw://x"]])
    resolved = push_inputs(ddfs.cluster, "job", found, split=True)
    assert (resolved.inputs, resolved.origins) == (((blob,), (blob, "raw://x")), ("log", "log"))


def test_every_write_has_an_operation_id(ddfs, operations):
    ddfs.tag("t", ["raw://1"])
    ddfs.put("t", ["raw://2"])
    ddfs.setattr("t", "a", "v")
    assert len(set(operations)) == 3
    assert all(session for session, _ in operations)


async def test_async_ddfs_supports_the_same_operations(cluster):
    files = AsyncDDFS(master=cluster)
    await files.tag("a:1", ["raw://1", "tag://a:2"])
    tag, urls = await files.push("a:2", io.BytesIO(b"bytes"))
    assert [list(entry) for entry in tag.urls] == urls
    assert [name async for name in files.list("a:")] == ["a:1", "a:2"]
    assert await files.blobs("a:1") == [["raw://1"], *urls]
    assert [file.read() async for file in files.pull("a:1")] == [b"bytes"]
    assert [path async for path, _, _ in files.walk("a:1")] == [
        ("tag://a:1",),
        ("tag://a:1", "tag://a:2"),
    ]
    async for _ in files.pull("a:1"):
        break
    with pytest.raises(NotFound):
        await files.get("nothing")


@pytest.mark.quick
async def test_archives_are_read_and_names_made_for_asyncio_too(tmp_path):
    (tmp_path / "a.b").write_bytes(b"bytes")
    with tarfile.open(tmp_path / "x.tar", "w") as archive:
        archive.add(tmp_path / "a.b", "a.b")
    found = AsyncDDFS.tarblobs(tmp_path / "x.tar", compress=False)
    assert [(name, file.read(), size) async for name, file, size in found] == [("a_b", b"bytes", 5)]
    assert AsyncDDFS.job_tag("j@1") == DDFS.job_tag("j@1")


@pytest.mark.parametrize("fails", [False, True])
async def test_cancelling_an_iteration_is_quick_and_closes_it(fails):
    """The thread that fetches the next item cannot be interrupted, and may fail later."""
    asked, answered, closed = asyncio.Event(), threading.Event(), asyncio.Event()
    loop = asyncio.get_running_loop()
    complaints: list[object] = []
    loop.set_exception_handler(lambda _, context: complaints.append(context))

    def slow(*_):
        try:
            loop.call_soon_threadsafe(asked.set)
            answered.wait(10)
            if fails:
                raise NoCluster("no node answers")
            yield "a"
        finally:
            loop.call_soon_threadsafe(closed.set)

    names = _async_iterator_method(slow)(AsyncDDFS("127.0.0.1:1"))
    iteration = asyncio.ensure_future(anext(names))
    await asked.wait()
    iteration.cancel()
    with pytest.raises(asyncio.CancelledError):
        await iteration
    assert not closed.is_set()
    answered.set()
    await asyncio.wait_for(closed.wait(), 5)
    await loop.shutdown_default_executor()
    del iteration, names
    gc.collect()  # asyncio complains when it drops a failure of which nobody has heard
    assert not complaints


@pytest.mark.quick
def test_both_classes_have_the_same_methods():
    def methods(kind):
        return {name for name, _ in inspect.getmembers(kind, callable) if name[0] != "_"}

    assert methods(AsyncDDFS) == methods(DDFS) - {"read_token", "write_token"}
    for name in methods(AsyncDDFS):
        assert getattr(AsyncDDFS, name).__doc__ == getattr(DDFS, name).__doc__


def test_a_job_gets_the_contents_of_a_protected_tag_without_its_token(cluster, ddfs, monkeypatch):
    ddfs.put("inner", ["raw://2"])
    ddfs.put("open", ["raw://1"])
    ddfs.put("t", ["raw://1", "tag://inner", ["raw://3", "raw://4"]], token="s3cret")
    expected = [("raw://1",), ("raw://2",), ("raw://3", "raw://4")]
    for entry in ("tag://me:s3cret@host/t", ["tag://s3cret@host/t"]):
        assert find_inputs(cluster, [entry]) == expected
    assert find_inputs(cluster, ["tag://open", "tag://me:x@host/open"]) == [("tag://open",)] * 2
    with pytest.raises(TokenNeeded):
        find_inputs(cluster, ["tag://me:wrong@host/t"])
    # Without a token the nodes are asked, and say what is missing.
    assert find_inputs(cluster, ["t"]) == [("tag://t",)]
    monkeypatch.setenv("DDFS_READ_TOKEN", "s3cret")
    assert find_inputs(cluster, ["t", "open"]) == [*expected, ("tag://open",)]


def test_attributes_are_read_without_the_entries(ddfs, monkeypatch):
    """The entries of a large tag take a hundred megabytes."""
    ddfs.tag("long", ["raw://x"])
    ddfs.setattr("long", "colour", "red")

    def tag(*_, **__):
        pytest.fail("all entries were asked for")

    monkeypatch.setattr(ddfs.cluster, "tag", tag)
    assert ddfs.attrs("long") == {"colour": "red"}
    assert (ddfs.exists("long"), ddfs.exists("none")) == (True, False)


def test_more_entries_than_fit_into_one_request_keep_their_order(ddfs, monkeypatch):
    assert subject.BATCH_BYTES_MAX < JSON_BYTES_MAX
    monkeypatch.setattr(subject, "BATCH_BYTES_MAX", 1 << 20)
    many = [[f"raw://{number}/{'x' * 16_000}"] for number in range(80)]
    assert ddfs.tag("many", ["raw://old"]).version == 1
    assert ddfs.tag("many", many, if_version=1).version == 3
    assert [*many, ["raw://old"]] == ddfs.urls("many")
    with pytest.raises(Refused, match="version"):
        ddfs.tag("many", many, if_version=1)
