"""A tag keeps the names of its files, and updates compare them."""

import io
import os
import pickle
from collections.abc import Callable
from pathlib import Path

import pytest

from peerdisco.client import BadInput, Job
from peerdisco.jobpack import parse
from peerdisco.node.api.storage.tags import TagsApi
from peerdisco_common.rest.disco_urls import disco_blob_url
from peerdisco_common.rest.messages import Append

pytestmark = pytest.mark.ci

Write = Callable[[str, str], Path]


@pytest.fixture
def write(tmp_path):
    def make(name, content):
        (tmp_path / name).write_text(content)
        return tmp_path / name

    return make


def held(ddfs):
    """The contents of the tag `t` by file name."""
    return {file.name: file.read() for file in ddfs.pull("t")}


def test_every_file_of_a_folder_is_kept_whatever_its_name(ddfs, write):
    names = ["июнь.csv", "июль.csv", "ИЮЛЬ.csv", "é", "e\u0301", "a b", "a.b", "a_b", "100%", "-"]
    names += [os.fsdecode(b"caf\xe9"), os.fsdecode(b"caf\xe8")]
    files = [write(name, name.encode("utf-8", "surrogateescape").hex()) for name in names]
    for file in files:  # one night after the other
        assert ddfs.push("t", file, update=True).left_out == []
    assert held(ddfs) == {file.name: file.read_bytes() for file in files}
    _, urls = again = ddfs.push("t", files, update=True)
    assert (urls, len(again.left_out)) == ([], len(names))
    assert ddfs.push("u", files, update=True).left_out == []
    assert len(ddfs.urls("u")) == len(names)


def test_an_open_file_is_stored_under_its_name(ddfs, write):
    path = write("июнь.csv", "june")
    with path.open("rb") as one, open(os.fsencode(path), "rb") as other:
        ddfs.push("t", [one, other])
    assert [file.name for file in ddfs.pull("t")] == ["июнь.csv"] * 2


def test_an_update_sends_only_new_files(ddfs, write, puts):
    ddfs.push("t", write("big.log", "old"))
    stored = ddfs.push("t", [write("big.log", "old"), write("new.log", "new")], update=True)
    assert stored.left_out == ["big.log"]
    assert held(ddfs) == {"new.log": b"new", "big.log": b"old"}
    assert puts.received == len("oldnew")


def of_an_earlier_release(ddfs, name, content):
    blob = ddfs.cluster.put_blob(content)
    ddfs.tag("t", [[blob.url, disco_blob_url("localhost", blob.id, f"{name}$6a-1-2")]])


def test_an_update_recognizes_files_of_an_earlier_release(ddfs, write):
    of_an_earlier_release(ddfs, "big_log", b"old")
    of_an_earlier_release(ddfs, "_____csv", b"june")
    files = [write("big.log", "old"), write("июнь.csv", "june"), write("июль.csv", "july")]
    stored = ddfs.push("t", files, update=True)
    assert stored.left_out == ["big.log", "июнь.csv"]
    assert held(ddfs) == {"июль.csv": b"july", "_____csv": b"june", "big_log": b"old"}
    with pytest.raises(BadInput, match=r"has another big\.log"):
        ddfs.push("t", [write("big.log", "changed")], update=True)
    assert len(ddfs.urls("t")) == 3


def test_an_update_is_repeated_after_a_conflict(ddfs, write, monkeypatch):
    """Another program pushes a file of the same name at the same time."""
    append, races = TagsApi.append, iter([True])
    _, theirs = ddfs.push("other", write("a.txt", "theirs"))

    async def raced(api, name, change, **more):
        if next(races, False):
            await append(api, name, Append(urls=tuple(map(tuple, theirs))))
        return await append(api, name, change, **more)

    monkeypatch.setattr(TagsApi, "append", raced)
    stored = ddfs.push("t", [write("a.txt", "theirs"), write("b.txt", "ours")], update=True)
    assert stored.left_out == ["a.txt"]
    assert list(held(ddfs)) == ["b.txt", "a.txt"]


def test_an_update_needs_the_read_token(ddfs, write, monkeypatch):
    ddfs.push("t", write("a", "a"))
    ddfs.setattr("t", "ddfs:read-token", "secret")
    with pytest.raises(BadInput, match="DDFS_READ_TOKEN"):
        ddfs.push("t", write("b", "b"), update=True)
    monkeypatch.setenv("DDFS_READ_TOKEN", "secret")
    stored = ddfs.push("t", write("b", "b"), update=True)
    assert len(stored[1]) == 1
    assert len(ddfs.urls("t", token="secret")) == 2


def test_the_result_of_a_push_is_a_pair_that_can_be_pickled(ddfs, write):
    ddfs.push("t", write("a", "a"))
    stored = pickle.loads(pickle.dumps(ddfs.push("t", write("a", "a"), update=True)))
    assert (stored[0].name, stored[1], stored.left_out) == ("t", [], ["a"])


def test_a_job_gets_the_names_of_its_inputs(ddfs, write, packs):
    _, urls = ddfs.push("t", [write("июнь.csv", "june"), io.BytesIO(b"no name")])
    job = Job(peer=ddfs.cluster).run(input=urls, map=lambda line, params: [])
    spec = parse(packs[job.name]).spec
    assert spec.origins == ("июнь.csv", "")
    assert spec.inputs == tuple((entry[0],) for entry in urls)
