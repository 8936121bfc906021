"""A local file is sent only if the cluster lacks its current contents."""

import io
import mmap
import os
import random
from concurrent.futures import ThreadPoolExecutor

import pytest

from peerdisco import Job
from peerdisco.client import Cluster
from peerdisco.client.errors import NotFound, Refused
from peerdisco.client.file_cache import FileCache
from peerdisco.client.local_files import hash_cache, hashing, progress
from peerdisco.client.local_files.uploader import Uploader
from peerdisco.client.storage import chunking
from peerdisco.client.storage.chunk_contents import Chunking
from peerdisco.client.storage.upload import identify_blob
from peerdisco.dataflow.formats import text_of
from peerdisco_common.rest.messages import BlobIds
from peerdisco_dht.blobs.identity import chunk_list_of

pytestmark = pytest.mark.ci
CHUNKS = Chunking(chunk_bytes=100_000, for_job=True)
is_in_memory = hashing._is_in_memory
both_forms = pytest.mark.parametrize("form", [None, CHUNKS], ids=["whole", "chunks"])


@pytest.fixture(autouse=True)
def new_program(tmp_path, monkeypatch):
    """A function that forgets what this process has in memory."""
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setattr(hashing, "SETTLED_S", 0)
    monkeypatch.setattr(hashing, "_is_in_memory", lambda _: False)
    return lambda: monkeypatch.setattr(hash_cache, "FILE_CACHE", FileCache())


@pytest.fixture
def work(monkeypatch):
    """A list of the costly things that the client has done."""
    done = []

    def watch(holder, name, label):
        original = getattr(holder, name)
        monkeypatch.setattr(holder, name, lambda *a, **k: done.append(label) or original(*a, **k))

    watch(Cluster, "put_blob", "send")
    watch(hashing, "_hash_large", "hash")
    watch(chunking, "chunk_and_put", "split")
    return done


@pytest.fixture
def file(tmp_path):
    rng = random.Random(str(tmp_path))
    path = tmp_path / "lines.txt"
    path.write_text("".join(f"{rng.randbytes(50).hex()}\n" for _ in range(2800)))
    return path


def store(cluster, file, form=None, job="job"):
    return [blob.id for blob, _ in Uploader(cluster, job).store([file], form)[file]]


def download(cluster, blobs):
    contents = b""
    for blob in blobs:
        with cluster.open_blob(blob) as remote:
            contents += text_of(io.BytesIO(remote.read())).read()
    return contents


def change_one_byte(path):
    """Keep the size, the inode, the modification time and the sampled bytes."""
    before = path.stat()
    while path.stat().st_ctime_ns == before.st_ctime_ns:
        with path.open("r+b") as file:
            file.seek(10_001)
            file.write(b"!")
        os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))


@pytest.mark.parametrize("size", [0, 1, 1 << 20, (2 << 20) + 1])
def test_the_client_computes_the_same_id_as_a_node(size):
    data = random.Random(1).randbytes(size)
    assert chunk_list_of(data).id == identify_blob(io.BytesIO(data)).id


@pytest.mark.quick
@both_forms
def test_a_later_program_reads_and_sends_only_a_changed_file(
    cluster, file, form, work, new_program
):
    first = store(cluster, file, form)
    new_program()
    work.clear()
    assert first == store(cluster, file, form)
    assert work == []
    change_one_byte(file)
    assert file.read_bytes() == download(cluster, store(cluster, file, form))
    assert work.count("send") == 1


@both_forms
def test_a_reused_blob_outlives_its_first_job_and_a_deleted_blob_is_sent_again(
    cluster, nodes, file, form, work
):
    def purge(job):
        for blob in blobs:
            nodes[0].do(nodes[0].node.storage.blobs.delete, blob, owner=job)

    blobs = store(cluster, file, form, "first")
    store(cluster, file, form, "second")
    purge("first")
    assert file.read_bytes() == download(cluster, blobs)
    purge("second")
    assert file.read_bytes() == download(cluster, store(cluster, file, form, "third"))
    assert work.count("send") == 2 * len(blobs)


def test_a_blob_with_a_single_copy_is_not_relied_on(cluster, file, monkeypatch, nodes):
    store(cluster, file)
    pinner = nodes[1].node.storage.blobs._pinner
    monkeypatch.setattr(pinner._blob_store, "_is_usable", lambda *_: False)
    blob = identify_blob(io.BytesIO(file.read_bytes()))
    assert not Uploader(cluster, "other")._pin([blob])


@pytest.mark.parametrize(
    ("name", "value"), [("SETTLED_S", 3600), ("has_change_time", lambda _: False)]
)
def test_a_new_file_or_a_file_without_a_change_time_is_hashed_again(
    cluster, file, work, monkeypatch, name, value
):
    monkeypatch.setattr(hashing, name, value)
    assert store(cluster, file) == store(cluster, file)
    assert work == ["hash", "send", "hash"]


def test_a_write_through_an_open_memory_map_is_noticed(cluster, file, monkeypatch):
    monkeypatch.setattr(hashing, "_is_in_memory", is_in_memory)
    with file.open("r+b") as raw, mmap.mmap(raw.fileno(), 0) as mapped:
        mapped[10_001] = ord("?")
        store(cluster, file)
        mapped[10_001] = ord("!")
        assert file.read_bytes() == download(cluster, store(cluster, file))


def test_a_file_that_changes_while_it_is_hashed_has_no_hash(file):
    assert hashing.hash_files([file], lambda _: change_one_byte(file)) == {}


def test_chunks_are_not_remembered_for_other_contents(cluster, file, monkeypatch):
    original, split = file.read_bytes(), chunking.chunk_and_put
    with monkeypatch.context() as patch:
        patch.setattr(chunking, "chunk_and_put", lambda *a: change_one_byte(file) or split(*a))
        store(cluster, file, CHUNKS)
    file.write_bytes(original)
    assert original == download(cluster, store(cluster, file, CHUNKS))


def test_every_job_repeats_a_warning_about_its_text(cluster, file, work):
    file.write_bytes(b"\0" + file.read_bytes())
    for _ in range(2):
        with pytest.warns(UserWarning, match="zero bytes"):
            blobs = store(cluster, file, CHUNKS)
    assert work.count("send") == len(blobs)


@pytest.mark.parametrize("damaged", ["cache", "cache/peerdisco/hashes/1.sqlite"])
def test_an_unusable_cache_does_no_harm(cluster, file, tmp_path, work, damaged):
    (tmp_path / damaged).parent.mkdir(parents=True, exist_ok=True)
    (tmp_path / damaged).write_text("damage" * 1000)
    assert store(cluster, file) == store(cluster, file)
    assert work == ["hash", "send"]


def test_a_cache_with_a_damaged_schema_is_replaced(tmp_path, new_program):
    hash_cache.save({b"a": b"1"})
    path = tmp_path / "cache/peerdisco/hashes/1.sqlite"
    path.write_bytes(path.read_bytes().replace(b"TABLE", b"T\xffBLE"))
    new_program()
    assert hash_cache.load([b"a"]) == {}
    assert not path.exists()


def test_a_long_upload_needs_no_standard_error(cluster, file, monkeypatch):
    monkeypatch.setattr(progress, "QUIET_S", 0)
    monkeypatch.setattr("sys.stderr", None)
    assert file.read_bytes() == download(cluster, store(cluster, file))


def test_the_cache_keeps_only_its_newest_entries(monkeypatch, new_program):
    monkeypatch.setattr(hash_cache, "ENTRIES_MAX", 2)
    hash_cache.save({b"a": b"1", b"b": b"2", b"c": b"3"})
    new_program()
    assert hash_cache.load([b"a", b"b", b"c"]) == {b"b": b"2", b"c": b"3"}


def test_even_an_older_node_receives_a_file_once_for_several_scans(
    cluster, file, work, monkeypatch
):
    call = cluster.session.call

    def without_pins(method, path, *more, **options):
        if path == "/api/v1/pins":
            raise NotFound(404, "page not found")
        return call(method, path, *more, **options)

    monkeypatch.setattr(cluster.session, "call", without_pins)
    with ThreadPoolExecutor(3) as pool:
        list(pool.map(Uploader(cluster, "job").store, [[file]] * 3, [None] * 3))
    assert work.count("send") == 1


@pytest.mark.parametrize("ids", [("nonsense",), ("b3-" + "0" * 64,) * 1001])
def test_a_bad_request_for_pins_is_refused(cluster, ids):
    with pytest.raises(Refused) as refusal:
        cluster.session.call("POST", "/api/v1/pins", BlobIds, value=BlobIds(ids=ids))
    assert refusal.value.status == 400


def test_a_long_upload_shows_progress_and_a_job_keeps_its_snapshot(
    cluster, file, work, monkeypatch, capsys
):
    monkeypatch.setattr(progress, "QUIET_S", 0)
    options = {"input": [file], "map": lambda line, _: [(line, 1)]}
    first = Job(peer=cluster).run(**options)
    shown = capsys.readouterr().err
    assert all(text in shown for text in ("tag", "file://", "B, sent 1"))
    second = Job(peer=cluster).run(**options)
    file.unlink()
    first.purge()
    assert len(list(second.result())) == 2800
    assert work.count("send") == 1
