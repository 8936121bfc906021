"""Directories on `ddfs://`, and tags that are both file and directory."""

import errno
import pickle

import fsspec
import pytest

from peerdisco.client import BadInput, NotFound, TokenNeeded
from peerdisco.client.errors import WrongCluster
from peerdisco.client.filesystem import DDFSFileSystem
from tests.whole_node import Listeners

BOTH = {"top/h": b"1", "top/h/one": b"22", "top/h-x": b"333", "top/h/a/b": b"4444"}
"""`top/h` is a file and a directory."""


def contents(files):
    return {name: files.cat(name) for name in files.find("")}


def test_a_path_can_be_both_a_file_and_a_directory(files):
    files.pipe(BOTH)
    everything = sorted(BOTH)
    assert files.find("") == files.find("top") == everything
    assert files.find("top/h") == ["top/h", "top/h/a/b", "top/h/one"]
    assert files.find("top", maxdepth=1) == ["top/h", "top/h-x"]
    assert files.find("top/h", withdirs=True) == ["top/h", "top/h/a", "top/h/a/b", "top/h/one"]
    assert files.find("top", withdirs=True, detail=True)["top"]["type"] == "directory"
    walked = [f"{folder}/{name}" for folder, _, names in files.walk("top") for name in names]
    assert sorted(walked) == everything
    assert files.glob("top/h/**") == ["top/h/a", "top/h/a/b", "top/h/one"]
    assert files.glob("top/*") == files.ls("top", detail=False) == ["top/h", "top/h-x"]
    assert files.du("top") == 10
    assert files.du("top", total=False) == {name: len(data) for name, data in BOTH.items()}
    with pytest.raises(ValueError, match="maxdepth"):
        files.find("", maxdepth=0)
    assert files.find("nothing") == []


def test_directories_are_copied_moved_and_removed(files):
    files.pipe(BOTH)
    files.copy("top", "copy", recursive=True)
    copied = {name.replace("top", "copy"): data for name, data in BOTH.items()}
    assert contents(files) == BOTH | copied
    files.mv("copy", "moved", recursive=True)
    assert contents(files) == BOTH | {name.replace("top", "moved"): d for name, d in BOTH.items()}
    files.rm("moved/h")
    assert not files.ddfs.exists("moved:h")
    files.rm("moved", recursive=True)
    files.rm("top/h", recursive=True)
    assert contents(files) == {"top/h-x": b"333"}


@pytest.mark.parametrize(
    ("source", "target", "recursive", "expected"),
    [
        ("a/1", "a", False, ["a/1", "a/2"]),
        ("a/1", "ddfs://a/1", False, ["a/1", "a/2"]),
        ("a", "a/new", True, ["a/new/1", "a/new/2"]),
        ("a/*", "b", False, ["b/1", "b/2"]),
    ],
)
def test_a_move_loses_nothing(files, source, target, recursive, expected):
    files.pipe({"a/1": b"one", "a/2": b"two"})
    files.mv(source, target, recursive=recursive)
    assert files.find("") == expected
    assert sorted(contents(files).values()) == [b"one", b"two"]


@pytest.mark.ci
def test_moving_a_directory_needs_recursive(files):
    files.pipe_file("a/1", b"one")
    with pytest.raises(IsADirectoryError, match="recursive"):
        files.mv("a", "b")
    assert files.find("") == ["a/1"]


def test_directories_are_downloaded_and_uploaded(files, tmp_path):
    tree = {"top/a b/1.csv": b"1", "top/2": b"2", "top/zwölf/3": b"3"}
    files.pipe(tree)
    files.get("top", str(tmp_path / "here"), recursive=True)
    found = {
        path.relative_to(tmp_path).as_posix() for path in tmp_path.rglob("*") if path.is_file()
    }
    assert found == {name.replace("top", "here") for name in tree}
    files.put(str(tmp_path / "here"), "back", recursive=True)
    files.rm("top", recursive=True)
    assert contents(files) == {name.replace("top", "back"): data for name, data in tree.items()}


def test_no_tag_is_written_outside_the_target_folder(files, tmp_path):
    blob = files.ddfs.cluster.put_blob(b"x")
    tags = ["shared:good@txt", "shared:@@:@@:escaped@txt", "shared:@:x", "shared::", "shared::etc"]
    for tag in tags:
        files.ddfs.put(tag, [blob.url])
    target = tmp_path / "a" / "b"
    files.get("ddfs://shared/", f"{target}/", recursive=True)
    written = [path for path in tmp_path.rglob("*") if path.is_file()]
    assert all(path.is_relative_to(target) for path in written)
    assert len(written) == len(tags)
    assert target / "good.txt" in written


@pytest.mark.ci
def test_names_that_no_disk_accepts_are_refused_before_writing(files, tmp_path):
    files.pipe(BOTH)
    with pytest.raises(FileExistsError, match="top/h is both a file and a directory"):
        files.get("top", str(tmp_path / "here"), recursive=True)
    assert list(tmp_path.iterdir()) == []
    files.get("top/h", str(tmp_path / "h"))
    files.get("top/h/*", f"{tmp_path}/others/", recursive=True)
    found = {
        path.relative_to(tmp_path).as_posix() for path in tmp_path.rglob("*") if path.is_file()
    }
    assert found == {"h", "others/one", "others/a/b"}


@pytest.mark.ci
def test_two_files_that_would_be_one_tag_are_refused(files, tmp_path):
    for name in ("ann@here.log", "ann.here.log", "other"):
        (tmp_path / name).write_text(name)
    with pytest.raises(FileExistsError, match="map to the same tag"):
        files.put(str(tmp_path), "logs", recursive=True)
    assert files.find("") == []


@pytest.mark.ci
def test_missing_files_raise_filenotfounderror(files):
    for ask in (files.info, files.open, files.modified, files.created, files.ukey, files.rm_file):
        with pytest.raises(FileNotFoundError):
            ask("nothing")
    with pytest.raises(FileNotFoundError) as caught:
        files.cp_file("nothing", "t")
    assert isinstance(caught.value, NotFound)
    assert (caught.value.errno, str(caught.value)) == (errno.ENOENT, "tag 'nothing' does not exist")
    files.copy("nothing", "t", on_error="ignore")
    assert files.find("") == []


@pytest.mark.ci
def test_a_tag_that_cannot_be_read_can_be_written(files, servers):
    files.ddfs.put("t", [])
    files.ddfs.setattr("t", "ddfs:read-token", "secret")
    with pytest.raises(PermissionError) as caught:
        files.cat("t")
    assert isinstance(caught.value, TokenNeeded)
    files.pipe_file("x", b"new")
    files.copy("x", "t")
    assert len(files.ddfs.urls("t", token="secret")) == 1


@pytest.mark.ci
def test_exclusive_creation_succeeds_once(files):
    first, second = files.open("t", "xb"), files.open("t", "xb")
    first.write(b"first")
    second.write(b"second")
    first.close()
    with pytest.raises(FileExistsError):
        second.close()
    assert files.cat("t") == b"first"


@pytest.mark.ci
def test_tags_that_are_not_files_do_not_count_in_a_directory(files):
    files.pipe_file("a/1", b"one")
    files.ddfs.put("a:2", ["raw://x"])
    assert files.du("a") == 3
    assert files.du("a", total=False) == {"a/1": 3, "a/2": None}


def test_a_pickled_file_system_keeps_its_cluster(files, strangers, servers, monkeypatch):
    monkeypatch.setenv("PEERDISCO", servers.addresses[0])
    ours = fsspec.filesystem("ddfs")
    ours.pipe_file("t", b"ours")
    sent = pickle.dumps(ours)
    monkeypatch.setenv("PEERDISCO", strangers.addresses[0])
    theirs = fsspec.filesystem("ddfs")
    assert not theirs.exists("t")
    assert pickle.loads(sent).cat("t") == ours.cat("t") == b"ours"
    assert fsspec.filesystem("ddfs") is theirs
    assert fsspec.filesystem("ddfs", peer=servers.addresses[0]) is ours
    monkeypatch.delenv("PEERDISCO")
    monkeypatch.setitem(fsspec.config.conf, "ddfs", {"peer": servers.addresses[0]})
    assert fsspec.filesystem("ddfs") is ours


def test_a_new_file_system_finds_the_cluster_that_replaced_another(nodes, strangers, monkeypatch):
    [address] = strangers.addresses
    before = DDFSFileSystem(peer=address)
    before.pipe_file("t", b"old")
    strangers.stop(0)
    port = int(address.rpartition(":")[2])
    successors = Listeners(monkeypatch, nodes[:1], port)
    try:
        with pytest.raises(WrongCluster):
            before.exists("t")
        now = DDFSFileSystem(peer=address)
        assert not now.exists("t")
        with pytest.raises(WrongCluster):
            before.exists("t")
        assert DDFSFileSystem(peer=address) is now
        now.ddfs.cluster.session.close()
    finally:
        successors.close()


def test_a_missing_nested_tag_is_an_error(files):
    files.pipe_file("part", b"text")
    files.ddfs.put("t", ["tag://part", "tag://gone"])
    with pytest.raises(BadInput, match="t refers to other tags, and tag 'gone' does not exist"):
        files.cat("t")
    assert (files.info("t")["size"], files.du("")) == (None, 4)
