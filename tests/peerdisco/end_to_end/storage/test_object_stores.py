"""Every use of an object store, on a real MinIO: with a key for one prefix, and with versions."""

import gc
import io
import random
import uuid

import pytest

from peerdisco import DDFS, Backups, Job, PeerdiscoError
from peerdisco.client.backup.folders import BackupTarget
from peerdisco.stores.urls import open_store
from tests.minio import ADMIN, BUCKET, KEEPER, PREFIX, PROGRAMS, SECRET, TEAM, minio, variables
from tests.peerdisco.end_to_end.object_stores import check_partitions_and_appends, run, write

pytestmark = pytest.mark.slow
PART = bytes(51 << 20)
"""s3fs begins an upload in parts for this."""


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory):
    pytest.importorskip("s3fs", reason="needs s3fs")
    if not PROGRAMS.is_dir():
        pytest.skip("needs MinIO, which `make test-all` installs with micromamba")
    with minio(tmp_path_factory.mktemp("minio")) as url:
        yield url


@pytest.fixture
def use(endpoint, monkeypatch):
    """Sets the key of this program and of the nodes that it starts then."""
    from s3fs import S3FileSystem

    def use_key(key):
        S3FileSystem.clear_instance_cache()
        for name, value in variables(endpoint, key).items():
            monkeypatch.setenv(name, value)

    use_key(TEAM)
    yield use_key
    S3FileSystem.clear_instance_cache()


class Place:
    """A new prefix, as the store's administrator sees it."""

    def __init__(self, endpoint):
        from s3fs import S3FileSystem

        self.admin = S3FileSystem(
            key=ADMIN, secret=SECRET, endpoint_url=endpoint, use_listings_cache=False
        )
        self.prefix = f"{PREFIX}/{uuid.uuid4().hex[:8]}"
        self.url = f"s3://{BUCKET}/{self.prefix}"

    def objects(self, folder=""):
        start = f"{self.prefix}/{folder}"
        found = self.admin.call_s3("list_objects_v2", Bucket=BUCKET, Prefix=start)
        return [one["Key"].removeprefix(start) for one in found.get("Contents", ())]

    def read(self, path):
        return self.admin.cat_file(f"{self.url}/{path}")

    def billed(self):
        """The sizes of all versions."""
        found = self.admin.call_s3("list_object_versions", Bucket=BUCKET, Prefix=self.prefix)
        return [one["Size"] for one in found.get("Versions", ())]

    def uploads(self):
        found = self.admin.call_s3("list_multipart_uploads", Bucket=BUCKET).get("Uploads", ())
        return [one["Key"] for one in found if one["Key"].startswith(self.prefix)]


@pytest.fixture
def place(endpoint, use):
    return Place(endpoint)


@pytest.mark.parametrize("name", ["out", "a::b [1]"])
def test_an_output_is_written_replaced_read_and_saved(place, name):
    write(f"{place.url}/{name}", "old")
    write(f"{place.url}/{name}", "ada", "ben")
    found = place.objects(f"{name}/")
    listing, *parts = (place.read(f"{name}/{one}") for one in found)
    assert ["_SUCCESS", *listing.decode().split()] == found
    assert [b"ada\t1\n", b"ben\t1\n"] == parts
    assert 3 == place.billed().count(len(parts[0]))  # each once, with the one that was replaced
    read = run([f"{place.url}/{name}/"])
    assert [("ada\t1", 1), ("ben\t1", 1)] == [(line.strip(), n) for line, n in read.result()]
    run(["raw://x"]).result().save(f"{place.url}/{name}.txt")
    assert b"x\t1\n" == place.read(f"{name}.txt")


@pytest.mark.ci
def test_a_table_is_partitioned_and_added_to(place):
    with pytest.warns(UserWarning, match="contains an empty string"):
        check_partitions_and_appends(f"{place.url}/out")
    assert 4 == sum(not name.startswith(("_SUCCESS", "_writes/")) for name in place.objects("out/"))


@pytest.mark.ci
@pytest.mark.parametrize("breaks", [False, True])
def test_a_part_too_large_for_one_copy_leaves_no_upload_and_no_version(place, monkeypatch, breaks):
    from s3fs import S3FileSystem

    call, data = S3FileSystem._call_s3, random.randbytes(6 << 20)

    async def limited(system, method, *arguments, **options):
        if method == "copy_object" or (breaks and options.get("PartNumber") == 2):
            raise OSError("refused")
        return await call(system, method, *arguments, **options)

    place.admin.pipe_file(f"{place.url}/own/0", data)
    monkeypatch.setattr(S3FileSystem, "_call_s3", limited)
    monkeypatch.setattr("peerdisco.stores.s3.COPY_BYTES_MAX", 5 << 20)
    monkeypatch.setattr("peerdisco.stores.s3.PIECE_BYTES", 5 << 20)
    store = open_store(place.url)
    assert breaks == bool(store.move({"own/0": "part"}))
    store.abort_uploads("own")
    assert [kept := "own/0" if breaks else "part"] == place.objects()
    assert (data, 1, []) == (place.read(kept), place.billed().count(len(data)), place.uploads())


def test_a_large_input_is_read_in_ranges(place):
    place.admin.pipe_file(f"{place.url}/in/a.log", b"".join(b"%099d\n" % n for n in range(30_000)))
    assert 30_000 == len(set(run([f"{place.url}/in/*.log"]).result()))


@pytest.mark.ci
def test_a_text_file_is_split_and_all_ranges_read_one_version(place, nodes, monkeypatch, capsys):
    pytest.importorskip("duckdb")
    from peerdisco import read
    from peerdisco.client.jobs.text_splitting import TextSplitter

    def store(value):
        lines = (b'%d,%d,"two\nlines"\r\n' % (n, value) for n in range(150_000))
        place.admin.pipe_file(f"{place.url}/a.csv", b"n,value,note\r\n" + b"".join(lines))

    store(1)
    table = read(f"{place.url}/a.csv", peer=nodes("one").http)
    rows = table.collect(split_size="1M")
    assert rows.jobs[0].status().stages[0].done == 4
    assert rows.to_arrow()["n"].to_pylist() == list(range(150_000))
    choose = TextSplitter.choose
    monkeypatch.setattr(TextSplitter, "choose", lambda *given: (choose(*given), store(2))[0])
    [row] = table.agg(total="sum(value)").collect(split_size="1M", retries=0)
    assert row["total"] == 300_000
    assert "has changed since the job was submitted" in capsys.readouterr().err


@pytest.mark.ci
def test_no_bucket_is_made(place, use, cluster):
    use(ADMIN)
    DDFS(cluster).put(tag := uuid.uuid4().hex, ["raw://a"])
    for attempt in (
        lambda: write("s3://mistyped/out", "a"),
        lambda: run(["raw://a"]).result().save("s3://mistyped/a.txt"),
        lambda: Backups("s3://mistyped/backups").create(tag, peer=cluster),
    ):
        with pytest.raises(Exception, match="bucket mistyped does not exist"):
            attempt()
    assert [BUCKET] == place.admin.ls("")


@pytest.mark.ci
def test_a_wrong_access_key_reports_the_stores_error_message(place, use, cluster):
    use("nobody")
    DDFS(cluster).put(tag := uuid.uuid4().hex, ["raw://a"])
    for attempt in (
        lambda: write(place.url, "a"),
        lambda: list(run([f"{place.url}/*.log"]).result()),
        lambda: run(["raw://a"]).result().save(f"{place.url}/a.txt"),
        lambda: Backups(place.url).create(tag, peer=cluster),
        lambda: Backups(place.url).list(),
    ):
        with pytest.raises(Exception, match="Access Key Id"):
            attempt()


@pytest.mark.ci
def test_a_deletion_that_is_refused_is_noticed(place, use, cluster):
    use(KEEPER)
    with pytest.warns(UserWarning, match="_temporary stays.*Access Denied"):
        write(f"{place.url}/out", "a")
    with pytest.raises(Exception, match="Access Denied"):
        write(f"{place.url}/out", "b")
    DDFS(cluster).put(tag := uuid.uuid4().hex, ["raw://a"])
    backups = Backups(f"{place.url}/backups")
    with pytest.warns(UserWarning, match="cannot delete.*Access Denied"):
        made = backups.create(tag, peer=cluster).backup
    with (
        pytest.warns(UserWarning, match="cannot delete"),
        pytest.raises(PeerdiscoError, match=r"cannot delete.*jsonl"),
    ):
        backups.prune(made)


def test_a_backup_is_stored_once_and_comes_back(place, cluster):
    files, tag, backups = DDFS(cluster), uuid.uuid4().hex, Backups(place.url)
    contents = [random.randbytes(100_000), random.randbytes(100_001)]
    for content in contents:
        files.put(tag, files.push(tag, [(io.BytesIO(content), "a.bin")])[1])
        backups.create(tag, peer=cluster)
    assert [100_000, 100_001] == sorted(size for size in place.billed() if size > 1000)
    assert (1, 1) == (backups.prune(keep=1).blobs, backups.verify().blobs)
    backups.restore(prefix="r", peer=cluster)
    assert contents[1:] == [file.read() for file in files.pull("r" + tag)]
    assert ["backups", "blobs"] == [name.partition("/")[0] for name in place.objects()]


@pytest.mark.parametrize("size", [10, len(PART)])
def test_a_file_of_a_backup_that_is_broken_off_never_appears(place, size):
    def blocks():
        yield PART[:size]
        raise KeyError

    with pytest.raises(KeyError):
        BackupTarget(place.url).write("blobs/00/half", blocks())
    gc.collect()
    assert ([], []) == (place.objects(), place.uploads())


@pytest.mark.ci
def test_a_prune_aborts_the_upload_of_a_backup_that_was_killed(place, cluster):
    DDFS(cluster).put(tag := uuid.uuid4().hex, ["raw://a"])
    backups, seen = Backups(place.url), []
    backups.create(tag, peer=cluster)

    def blocks():
        yield PART
        seen.append(len(place.uploads()))
        backups.prune(keep=1)
        seen.append(len(place.uploads()))

    with pytest.raises(PeerdiscoError):
        BackupTarget(place.url).write("blobs/00/half", blocks())
    assert [1, 0] == seen


@pytest.mark.ci
def test_kill_aborts_multipart_uploads_and_purge_empties_the_folder(
    place, nodes, connect_to, until
):
    def large(line, _):
        import time

        yield from ((number, "x" * 1000) for number in range(70_000))
        time.sleep(120)

    cluster = connect_to(nodes("node"))
    options = {"input": ["raw://a"], "output": place.url, "output_format": "csv"}
    job = Job("large", cluster).run(map=large, **options)
    until(lambda: any(name.endswith(".upload") for name in place.objects()), "an upload")
    assert 1 == len(place.uploads())
    job.kill()
    until(lambda: not place.uploads(), "the end of the upload")
    job.purge()
    until(lambda: not place.objects(), "an empty folder")
    Job("small", cluster).run(map=lambda line, _: [(line, 1)], **options).wait()
    assert b"key,value\r\na,1\r\n".split() == place.read(place.objects()[1]).split()


def test_each_object_is_loaded_once(place, nodes):
    pytest.importorskip("duckdb")
    from peerdisco import BadInput, read

    peer = nodes("one").http

    def load(**options):
        new = read(f"{place.url}/in/*.csv", not_in="tag://sales", peer=peer, **options)
        new.write("tag://sales", mode="append")
        return sorted(read("tag://sales", peer=peer).select(value="n").collect())

    place.admin.pipe_file(f"{place.url}/in/a.csv", b"n\n1\n")
    assert load() == [1]
    place.admin.pipe_file(f"{place.url}/in/a.csv", b"n\n1\n")
    place.admin.pipe_file(f"{place.url}/in/b c.csv", b"n\n2\n")
    assert load() == load() == [1, 2]
    place.admin.pipe_file(f"{place.url}/in/a.csv", b"n\n3\n")
    with pytest.raises(BadInput, match=r"in/a\.csv has changed"):
        load()
    assert load(replace_changed=True) == [2, 3]
    for number in (4, 5):
        place.admin.pipe_file(f"{place.url}/in/day={number}.csv", b"n\n%d\n" % number)
    place.admin.copy(f"{place.url}/in/day=5.csv", f"{place.url}/in/copy.csv")
    assert load(same_contents="copy") == [2, 3, 4, 5]
