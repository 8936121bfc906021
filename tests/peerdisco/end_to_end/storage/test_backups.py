"""Backups bring back every byte, and say what they lack; `ddfs pull` gives files back."""

import gzip
import io
import json
import os
import random
import shutil
import signal
import subprocess
import sys
import uuid
from pathlib import Path

import pytest

from peerdisco import DDFS, Backups, BadInput, Incomplete, Job, PeerdiscoError, Unavailable
from peerdisco.client import ddfs as ddfs_module
from peerdisco.client.backup import claims, copying
from peerdisco.client.backup.folders import BackupTarget
from peerdisco.client.errors import NotFound, TokenNeeded
from peerdisco.dataflow import read_records
from peerdisco_common.rest.messages import TagPage
from peerdisco_dht.blobs.identity import chunk_list_of

TABLE = b"user,note\n" + b"".join(b'u%d,"two\nlines"\n' % n for n in range(2000))
LARGE = random.Random(1).randbytes(5 << 20)


@pytest.fixture
def files(cluster):
    return DDFS(cluster)


@pytest.fixture
def own():
    """A prefix for the tags of one test."""
    return f"b{uuid.uuid4().hex[:8]}:"


@pytest.fixture
def backups(tmp_path):
    return Backups(tmp_path / "backups")


def push(files, tag, *contents, **options):
    named = [(io.BytesIO(content), f"{n}.bin") for n, content in enumerate(contents)]
    return files.push(tag, named, **options)[1]


def read(files, tag, token=None):
    return [file.read() for file in files.pull(tag, token=token)]


def state(files, name, token=None):
    tag = files.get(name, token)
    protection = (tag.read_protected, tag.write_protected)
    return tag.urls, tag.attributes, tag.owner, protection, read(files, name, token)


def problems(call, *arguments, **options):
    with pytest.raises(Incomplete) as caught:
        call(*arguments, **options)
    return caught.value.report.problems


def blob_files(tmp_path):
    return sorted((tmp_path / "backups").glob("blobs/*/*"))


def test_a_destroyed_cluster_comes_back_byte_for_byte(nodes, connect_to, peerdisco, tmp_path):
    old = nodes("old")
    files = DDFS(connect_to(old))
    push(files, "scans", LARGE, b"", b"small", replicas=2)
    files.chunk("sales", [(io.BytesIO(TABLE), "june sales.csv")], chunk_size=4000)
    files.setattr("sales", "source", "wéb / shop")
    files.cluster.replace("all", [["tag://scans"], ["tag://sales"], ["tag://all"]], user="ada@x")
    files.put("empty", [])
    push(files, "secret", b"both", token="s3cret")
    push(files, "public", b"write only")
    files.setattr("public", "ddfs:write-token", "s3cret")
    job = Job("count", files.cluster).run(
        input=["tag://sales"], map=lambda line, _: [(line, 1)], save=True
    )
    job.wait()
    saved = f"disco:results:{job.name}"
    names = ["all", saved, "empty", "public", "sales", "scans", "secret"]
    before = {name: state(files, name, "s3cret") for name in names}
    target, tokens = str(tmp_path / "backups"), tmp_path / "tokens"
    tokens.write_text("# all\n* s3cret\n")
    reader = peerdisco("token", "create", "--read-only", peer=old.http).stdout.split()[0]

    first = peerdisco.json("backup", target, "--tokens", str(tokens), peer=reader)
    again = Backups(target).create(peer=files.cluster, tokens={"*": "s3cret"})
    assert (len(names), 0) == (first["tags"], again.blobs)
    assert b"s3cret" not in gzip.decompress(next(tmp_path.glob("backups/backups/*")).read_bytes())
    files.tag("link", [f"tag://disco:job:{job.name}"])
    done = peerdisco("backup", str(tmp_path / "linked"), "link", "sales", peer=reader, code=6)
    assert "a read-only token cannot read" in done.stderr
    old.kill()
    shutil.rmtree(old.root)

    assert "7 tags; read" in peerdisco("backup", "verify", target).stdout
    new = nodes("new")
    peerdisco("restore", target, "--tokens", str(tokens), peer=new.http)
    files = DDFS(connect_to(new))
    assert names == list(files.list())
    after = {name: state(files, name, "s3cret") for name in names}
    for one in (before, after):  # it had no owner
        one[saved] = (one[saved][0], one[saved][4])
    assert before == after
    peerdisco("ddfs", "pull", "all", str(tmp_path / "out"), peer=new.http)
    pulled = {path.name: path.read_bytes() for path in (tmp_path / "out").iterdir()}
    assert {"0.bin": LARGE, "1.bin": b"", "2.bin": b"small", "june sales.csv": TABLE} == pulled
    repeated = Backups(target).restore(peer=files.cluster, tokens={"*": "s3cret"})
    assert (len(names), 0) == (repeated.unchanged, repeated.blobs)


KILLED = """
import os, signal, sys
from peerdisco import Backups

def progress(report):
    if report.bytes > 2 << 20:
        os.kill(os.getpid(), signal.SIGKILL)

Backups(sys.argv[1]).create(sys.argv[2], peer=sys.argv[3], progress=progress)
"""


@pytest.mark.slow
def test_a_killed_backup_harms_no_other(files, own, backups, three, tmp_path, monkeypatch):
    push(files, own + "a", b"first")
    first = backups.create(own + "*", peer=files.cluster)
    push(files, own + "b", LARGE)
    command = [sys.executable, "-c", KILLED, tmp_path / "backups", own + "*", three[0].http]
    assert -signal.SIGKILL == subprocess.run(command, check=False).returncode
    assert list(tmp_path.glob("backups/partial/*"))
    assert [first.backup] == [one.id for one in backups.list()]
    assert 1 == backups.verify().tags
    assert 1 == backups.create(own + "*", peer=files.cluster).blobs
    assert backups.prune().postponed
    now = claims._now()
    monkeypatch.setattr(claims, "_now", lambda: now + claims.EXPIRY_S + 1)
    assert not backups.prune().postponed
    assert [] == [*tmp_path.glob("backups/partial/*"), *tmp_path.glob("backups/running/*")]
    assert 2 == backups.verify().tags


@pytest.mark.ci
@pytest.mark.parametrize("form", ["memory://{own}/kept", "simplecache::memory://{own}/kept"])
def test_an_fsspec_url_serves_as_a_folder_does(files, own, form):
    fsspec = pytest.importorskip("fsspec")
    backups = Backups(form.format(own=own[:-1]))
    push(files, own + "a", b"old")
    backups.create(own + "*", peer=files.cluster)
    files.put(own + "a", push(files, own + "a", b"new", own.encode() + LARGE))
    assert 2 == backups.create(own + "*", peer=files.cluster).blobs
    assert 1 == backups.prune(keep=1).blobs
    assert 2 == backups.verify().blobs
    backups.restore(prefix="r", peer=files.cluster)
    assert read(files, own + "a") == read(files, f"r{own}a")
    fsspec.filesystem("memory").rm(own[:-1], recursive=True)


@pytest.mark.quick
def test_some_tags_are_restored_under_a_prefix_with_their_inner_ones(files, own, backups):
    push(files, own + "inner", b"then")
    files.tag(own + "outer", [f"tag://{own}inner"])
    assert 2 == backups.create(own + "outer", peer=files.cluster).tags
    chosen = backups.list()[0].id
    push(files, own + "inner", b"later")
    push(files, own + "other", b"x")
    backups.create(own + "*", peer=files.cluster)
    backups.restore("*outer", backup=chosen, prefix="r", peer=files.cluster)
    assert [b"then"] == read(files, f"r{own}outer")
    assert 2 == len(list(files.list("r" + own)))
    with pytest.raises(BadInput, match=r"no tag in backup .* matches typo"):
        backups.restore(["*outer", "typo"], backup=chosen, peer=files.cluster)


@pytest.mark.ci
def test_a_tag_that_differs_is_overwritten_only_when_asked(files, own, backups, peerdisco, three):
    push(files, own + "a", b"then")
    push(files, own + "b", b"gone")
    backups.create(own + "*", peer=files.cluster)
    push(files, own + "a", b"later")
    files.setattr(own + "a", "new", "1")
    files.delete(own + "b")
    done = peerdisco("restore", backups._target.name, peer=three[0].http, code=6)
    assert f"{own}a: another tag of this name exists" in done.stderr
    assert ([b"later", b"then"], [b"gone"]) == (read(files, own + "a"), read(files, own + "b"))
    backups.restore(overwrite=True, peer=files.cluster)
    assert ([b"then"], {}) == (read(files, own + "a"), files.attrs(own + "a"))


@pytest.mark.ci
@pytest.mark.parametrize("call", ["append", "set_token", "set_attribute"])
def test_a_restore_that_was_broken_off_continues(files, own, backups, monkeypatch, call):
    push(files, own, b"1", b"2", b"3")
    files.setattr(own, "key", "value")
    files.setattr(own, "ddfs:write-token", "t")
    backups.create(own, peer=files.cluster)
    monkeypatch.setattr(ddfs_module, "BATCH_BYTES_MAX", 300)
    options = {"prefix": "r", "peer": files.cluster, "tokens": {"*": "t"}}

    def fail(*_, **__):
        raise Unavailable("broken off")

    with monkeypatch.context() as patch:
        patch.setattr(files.cluster, call, fail)
        with pytest.raises(Unavailable):
            backups.restore(**options)
    backups.restore(**options)
    assert state(files, own) == state(files, "r" + own)


@pytest.mark.quick
def test_blobs_that_are_collected_before_their_tag_are_sent_again(files, own, backups, monkeypatch):
    """The cluster says that it has a blob, which is gone when the tag is written."""
    content = own.encode() + LARGE[: 1 << 20]
    blob = chunk_list_of(content).id
    push(files, own, b"x")
    backups.create(own, peer=files.cluster)
    backups._target.write(f"blobs/{blob[3:5]}/{blob}.{len(content)}", [content])
    forge(backups, urls=[[f"blob:{blob}"]], blobs={blob: len(content)})
    answers = [False, True]
    monkeypatch.setattr(files.cluster, "has_blob", lambda _: answers.pop())
    backups.restore(prefix="r", peer=files.cluster)
    assert [content] == read(files, "r" + own)


@pytest.mark.quick
def test_protected_tags_are_never_skipped_or_opened_silently(files, own, backups, monkeypatch):
    push(files, own + "open", b"open")
    push(files, own + "shut", b"shut", token="old")
    assert [own + "shut"] == list(problems(backups.create, own + "*", peer=files.cluster))
    assert [own + "shut"] == list(problems(backups.verify))
    assert [own + "shut"] == list(problems(backups.restore, prefix="i", peer=files.cluster))
    backups.create(own + "*", peer=files.cluster, tokens={"*shut": "old"})
    assert [f"r{own}shut"] == list(problems(backups.restore, prefix="r", peer=files.cluster))
    assert not files.exists(f"r{own}shut")
    with pytest.warns(UserWarning, match="1 protected tag without protection"):
        backups.restore(prefix="r", unprotected=True, peer=files.cluster)
    with monkeypatch.context() as patch:
        patch.setenv("DDFS_WRITE_TOKEN", "new")
        backups.restore(prefix="s", peer=files.cluster)
        backups.restore(prefix="r", overwrite=True, peer=files.cluster)
    for prefix in "rs":
        assert [b"open"] == read(files, f"{prefix}{own}open")
        assert [b"shut"] == read(files, f"{prefix}{own}shut", "new")
        with pytest.raises(TokenNeeded):
            files.get(f"{prefix}{own}shut")


@pytest.mark.quick
def test_tags_that_change_vanish_or_lose_blobs_meanwhile(files, own, backups, monkeypatch):
    [[replaced, _]] = push(files, own + "changed", b"replaced")
    [[deleted, _]] = push(files, own + "deleted", b"deleted")
    [[lost, _]] = push(files, own + "lost", b"lost")
    open_blob = files.cluster.open_blob

    def collected(blob):
        if blob in replaced:
            files.put(own + "changed", push(files, own + "changed", b"new"))
        elif blob in deleted:
            files.delete(own + "deleted")
        elif blob not in lost:
            return open_blob(blob)
        raise NotFound(404, "collected")

    with monkeypatch.context() as patch:
        patch.setattr(files.cluster, "open_blob", collected)
        assert [own + "lost"] == list(problems(backups.create, own + "*", peer=files.cluster))
    assert [(own + "changed", [3])] == [(t.name, [*t.blobs.values()]) for t in backups.tags()]


@pytest.mark.quick
def test_data_that_is_not_copied_is_named(files, own, backups):
    files.tag(own + "web", ["https://example.org/a", "file:///etc/hostname"])
    files.tag(own + "kept", ["job://node/name/0/0/0"])
    files.tag(own + "index", ["dir://node/disco/node/00/name/.disco/map-0.results"])
    with pytest.warns(UserWarning, match=f"not their contents, in 1 tag: {own}web"):
        found = problems(backups.create, own + "*", peer=files.cluster)
    assert {own + "kept", own + "index"} == found.keys()


@pytest.mark.ci
def test_a_tag_that_cannot_be_read_does_not_prevent_a_backup(files, own, backups, monkeypatch):
    push(files, own + "good", b"good")
    [[away, _]] = push(files, own + "away", b"on a node that is down")
    open_blob = files.cluster.open_blob

    def partly_down(blob):
        if blob in away:
            raise Unavailable("cannot reach enough replicas")
        return open_blob(blob)

    monkeypatch.setattr(files.cluster, "open_blob", partly_down)
    assert [own + "away"] == list(problems(backups.create, own + "*", peer=files.cluster))
    assert [own + "good"] == [tag.name for tag in backups.tags()]


@pytest.mark.ci
def test_blobs_that_tags_share_are_restored_once(files, own, backups):
    urls = push(files, own, b"1", b"2", b"3")
    for number in range(10):
        files.put(f"{own}{number}", urls)
    backups.create(own + "*", peer=files.cluster)
    assert 3 == backups.restore(prefix="r", peer=files.cluster).blobs


@pytest.mark.quick
def test_a_backup_of_some_tags_is_not_taken_for_one_of_all(files, own, backups):
    for name in "ab":
        push(files, own + name, b"x")
    whole = backups.create(own + "*", peer=files.cluster).backup
    backups.create(own + "a", peer=files.cluster)
    for call in (backups.verify, lambda: backups.restore(peer=files.cluster)):
        with pytest.warns(UserWarning, match=f"has only {own}a; .* such as {whole}"):
            call()


@pytest.mark.ci
def test_the_tags_of_jobs_are_copied_only_when_asked(files, own, backups):
    for prefix in ("disco:input:", "disco:job:oob:"):
        push(files, prefix + own, b"x")
    assert 1 == backups.create("*" + own, peer=files.cluster).tags
    assert 2 == backups.create("disco:*" + own, peer=files.cluster).tags
    for prefix in ("disco:input:", "disco:job:oob:"):
        files.delete(prefix + own, now=True)


@pytest.mark.ci
def test_an_incomplete_or_empty_listing_makes_no_backup(files, own, backups, monkeypatch, tmp_path):
    with pytest.raises(BadInput, match="no tags that match"):
        backups.create(own + "*", peer=files.cluster)
    push(files, own, b"x")
    monkeypatch.setattr(files.cluster, "tags", lambda **_: TagPage(names=(own,), missing=3))
    with pytest.raises(Unavailable):
        backups.create(peer=files.cluster)
    assert [] == list(tmp_path.iterdir())


@pytest.mark.quick
def test_damaged_blobs_are_found_and_never_restored(files, own, backups, tmp_path):
    for name in ("good", "flipped", "cut"):
        push(files, own + name, name.encode())
    backups.create(own + "*", peer=files.cluster)
    by_content = {path.read_bytes(): path for path in blob_files(tmp_path)}
    by_content[b"flipped"].write_bytes(b"flopped")
    by_content[b"cut"].write_bytes(b"c")
    assert {own + "flipped", own + "cut"} == problems(backups.verify).keys()
    assert 2 == len(problems(backups.restore, prefix="r", peer=files.cluster))
    assert [f"r{own}good"] == list(files.list("r" + own))
    by_content[b"flipped"].unlink()
    assert 2 == backups.create(own + "*", peer=files.cluster).blobs
    assert 3 == backups.verify(backups.list()[0].id).tags


def manifest_of(backups):
    return max(Path(backups._target.name).glob("backups/*"))


def forge(backups, **fields):
    head, tag = gzip.decompress(manifest_of(backups).read_bytes()).splitlines()
    line = json.dumps(json.loads(tag) | fields).encode()
    manifest_of(backups).write_bytes(gzip.compress(head + b"\n" + line + b"\n"))


@pytest.mark.ci
@pytest.mark.parametrize(
    "fields",
    [
        {"urls": [["blob:../../outside"]], "blobs": {"../../outside": 1}},
        {"urls": [["blob:../../outside"]]},
        {"name": "../jobs/x"},
        None,
    ],
)
def test_a_bad_manifest_restores_and_prunes_nothing(files, own, backups, tmp_path, fields):
    push(files, own, b"x")
    backups.create(own, peer=files.cluster)
    if fields:
        forge(backups, **fields)
    else:
        manifest_of(backups).write_bytes(manifest_of(backups).read_bytes()[:-5])
    with pytest.raises(PeerdiscoError, match="is damaged"):
        backups.restore(prefix="r", peer=files.cluster)
    with pytest.raises(PeerdiscoError, match="is damaged"):
        backups.prune(keep=1)
    assert not files.exists("r" + own)
    assert 1 == len(blob_files(tmp_path))


@pytest.mark.quick
def test_a_prune_spares_the_last_complete_backup_of_each_selection(files, own, backups, tmp_path):
    push(files, own[:-1], b"other")
    made = [backups.create(own[:-1], peer=files.cluster).backup]
    for content in (b"1", b"2"):
        files.put(own, push(files, own, content))
        made.append(backups.create(own + "*", peer=files.cluster).backup)
    push(files, own + "shut", b"x", token="t")
    problems(backups.create, own + "*", peer=files.cluster)
    assert [] == backups.prune(older_than_s=3600).removed
    planned = backups.prune(keep=1, dry_run=True)
    assert ([made[1]], 1, 4) == (planned.removed, planned.blobs, len(backups.list()))
    assert planned == backups.prune(keep=1)
    assert {b"other", b"2"} == {path.read_bytes() for path in blob_files(tmp_path)}


@pytest.mark.ci
def test_two_clusters_share_a_target(files, own, nodes, connect_to, peerdisco, three, tmp_path):
    target, other = str(tmp_path / "backups"), nodes("other")
    push(files, own + "payroll", b"full of data")
    full = Backups(target).create(own + "*", peer=files.cluster).backup
    push(DDFS(connect_to(other)), own + "scratch", b"x")
    for is_first in (True, False):
        done = peerdisco("backup", target, own + "*", peer=other.http)
        assert (f"much smaller than {full}" in done.stderr) == is_first
    pruned = peerdisco.json("backup", "prune", target, "--keep", "1", peer=other.http)
    assert (1, [full]) == (len(pruned["removed"]), pruned["others"])
    ours = files.cluster.status().facts.cluster
    assert ours in peerdisco("backup", "list", target).stdout
    assert full == peerdisco.json("restore", target, peer=three[0].http)["backup"]
    assert full in peerdisco("restore", target, peer=other.http).stderr
    assert full == peerdisco.json("restore", target, "--cluster", ours, peer=other.http)["backup"]
    new = nodes("new")
    assert "name one with --cluster" in peerdisco("restore", target, peer=new.http, code=2).stderr


@pytest.mark.quick
def test_a_prune_beside_a_backup_leaves_it_its_blobs(files, own, backups):
    push(files, own, b"only the first backup has this")
    first = backups.create(own, peer=files.cluster).backup
    pruned = []
    backups.create(own, peer=files.cluster, progress=lambda _: pruned.append(backups.prune(first)))
    assert [([first], True)] == [(one.removed, one.postponed) for one in pruned]
    assert 1 == backups.verify().blobs


@pytest.mark.quick
def test_a_backup_waits_for_a_prune(files, own, backups, tmp_path, monkeypatch):
    monkeypatch.setattr(copying, "PRUNE_POLL_S", 0.01)
    monkeypatch.setattr(copying, "PRUNE_WAIT_S_MAX", 0.05)
    push(files, own, b"x")
    with (
        claims.BackupClaim(BackupTarget(tmp_path / "backups"), claims.Work.PRUNE),
        pytest.warns(UserWarning, match="waiting for a prune"),
        pytest.raises(PeerdiscoError, match="still running"),
    ):
        backups.create(own, peer=files.cluster)
    assert [] == blob_files(tmp_path)


@pytest.mark.ci
def test_a_missing_disk_is_not_replaced_by_a_folder(files, own, tmp_path):
    push(files, own, b"x")
    with pytest.raises(BadInput, match="mount its disk"):
        Backups(tmp_path / "disk/backups").create(own, peer=files.cluster)


@pytest.mark.quick
def test_a_store_of_an_unknown_kind_gets_no_new_bucket(files, own, monkeypatch):
    from fsspec.implementations.memory import MemoryFileSystem
    from fsspec.registry import _registry

    class Buckets(MemoryFileSystem):
        protocol = "buckets"
        _strip_protocol = classmethod(lambda _, path: path.removeprefix("buckets://"))

    monkeypatch.setitem(_registry, "buckets", Buckets)
    push(files, own, b"x")
    with pytest.raises(BadInput, match="mistyped does not exist"):
        Backups("buckets://mistyped/backups").create(own, peer=files.cluster)


def contents(folder):
    paths = (path for path in folder.rglob("*") if path.is_file())
    return {str(path.relative_to(folder)): path.read_bytes() for path in paths}


@pytest.mark.parametrize("form", ["zstd", "plain", "disco"])
def test_pull_joins_chunks_and_keeps_equal_names_apart(files, own, tmp_path, form):
    text = b"".join(b"line %d\n" % n for n in range(3000))
    for content in (text, gzip.compress(text[:-10] + b"new\n")):
        name = "a.log" if content is text else "a.log.gz"
        files.chunk(own, [(io.BytesIO(content), name)], chunk_size=3000, format=form)
    with pytest.warns(UserWarning, match=r"a\.log is written as a~2\.log"):
        files.download(own, tmp_path)
    assert {"a.log": text[:-10] + b"new\n", "a~2.log": text} == contents(tmp_path)


@pytest.mark.quick
def test_pull_makes_names_harmless(files, own, tmp_path):
    names = ["../up", "/abs", "..", "d", "d/e", "x", "x", "x~2", "a\nb", "é" * 200 + ".txt", ""]
    files.push(own, [(io.BytesIO(b"%d" % n), name) for n, name in enumerate(names)])
    with pytest.warns(UserWarning, match="is written as"):
        files.download(own, tmp_path / "out")
    written = ["up", "abs", "_", "d~2", "d/e", "x", "x~3", "x~2", "a_b", "é" * 125 + ".txt"]
    expected = {f"out/{name}": b"%d" % n for n, name in enumerate([*written, f"{own}-11"])}
    assert expected == contents(tmp_path)


@pytest.mark.ci
@pytest.mark.filterwarnings("error")
def test_pull_gives_a_partitioned_table_back_without_warnings(files, own, tmp_path):
    files.push(own, [(io.BytesIO(b"x"), "./y=1/part-0.parquet")])
    files.download(own, tmp_path)
    assert {"y=1/part-0.parquet": b"x"} == contents(tmp_path)


@pytest.mark.quick
def test_pull_overwrites_nothing_unasked_and_follows_no_link(files, own, tmp_path):
    files.push(own, [(io.BytesIO(b"new"), name) for name in ("a", "b", "d/c")])
    out, outside = tmp_path / "out", tmp_path / "outside"
    out.mkdir()
    outside.mkdir()
    (outside / "b").write_bytes(b"old")
    os.symlink(outside / "b", out / "b")
    with pytest.raises(BadInput, match="b exists"):
        files.download(own, out)
    os.symlink(outside, out / "d")
    with pytest.raises(BadInput, match="is a link"):
        files.download(own, out, overwrite=True)
    assert not (out / "a").exists()
    (out / "d").unlink()
    files.download(own, out, overwrite=True)
    assert dict.fromkeys(["a", "b", "d/c"], b"new") == contents(out)
    assert {"b": b"old"} == contents(outside)
    files.tag(own, [f"file://{outside}/b"])
    with pytest.raises(BadInput, match="not stored in the cluster"):
        files.download(own, tmp_path / "other")


@pytest.mark.quick
def test_pull_warns_of_partial_files_and_non_text_records(files, own, tmp_path):
    _, urls = files.chunk(own, [(io.BytesIO(TABLE), "t.csv")], chunk_size=4000)
    files.put(own, urls[1:])
    files.chunk(own, [(io.BytesIO(b""), "pairs")], reader=lambda *_: [("a", 1)])
    with pytest.warns(UserWarning, match="only a part|no text") as warned:
        pairs, part = files.download(own, tmp_path)
    assert 2 == len(warned)
    assert part.name != "t.csv"
    assert TABLE.endswith(part.read_bytes())
    with pairs.open("rb") as file:
        assert [("a", 1)] == list(read_records(file))
