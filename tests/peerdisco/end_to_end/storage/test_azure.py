"""Outputs and backups on Azurite. Its copies end at once, so `Copies` makes them take time."""

import uuid

import pytest

from peerdisco import DDFS, Backups, JobError
from peerdisco.stores.urls import open_store
from peerdisco.worker.loading import WorkerFailed
from peerdisco.worker.output.folder import Folder
from tests.azurite import PROGRAM, azurite
from tests.peerdisco.end_to_end.object_stores import check_partitions_and_appends, run, write

pytestmark = pytest.mark.slow
PART = "part-00000-0123abcd.txt"


@pytest.fixture(scope="module")
def connection(tmp_path_factory):
    pytest.importorskip("adlfs", reason="needs adlfs")
    if not PROGRAM.exists():
        pytest.skip("needs Azurite, which `make test-all` installs with npm")
    with azurite(tmp_path_factory.mktemp("azurite")) as text:
        yield text


class Place:
    """A new container, as Azure's own library sees it."""

    def __init__(self, connection):
        from azure.storage.blob import BlobServiceClient

        name = uuid.uuid4().hex
        self.container = BlobServiceClient.from_connection_string(connection).create_container(name)
        self.url = f"az://{name}/out"

    def contents(self):
        names = self.container.list_blob_names()
        return {one[4:]: self.container.download_blob(one).readall() for one in names}


@pytest.fixture
def place(connection, monkeypatch):
    from adlfs import AzureBlobFileSystem

    monkeypatch.setenv("AZURE_STORAGE_CONNECTION_STRING", connection)
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    yield Place(connection)
    AzureBlobFileSystem.clear_instance_cache()


class Copies:
    """A target is empty and pending until it was asked for `looks` times; then it has `ending`."""

    def __init__(self, monkeypatch):
        from azure.storage.blob.aio import BlobClient, ContainerClient

        self.looks, self.ending, self._pending = 3, "success", {}
        start, look, walk = (
            BlobClient.start_copy_from_url,
            BlobClient.get_blob_properties,
            ContainerClient.walk_blobs,
        )

        async def start_later(blob, url, **conditions):
            await blob.upload_blob(b"", overwrite=True, **conditions)
            self._pending[blob.blob_name] = url, 0
            return {"copy_status": "pending"}

        async def looked_at(blob, **options):
            found = await look(blob, **options)
            if blob.blob_name in self._pending:
                url, looks = self._pending.pop(blob.blob_name)
                if looks < self.looks:
                    self._pending[blob.blob_name], found.copy.status = (url, looks + 1), "pending"
                elif self.ending == "success":
                    await start(blob, url)
                else:
                    found.copy.status = self.ending
            return found

        async def walked(container, *arguments, **options):
            async for one in walk(container, *arguments, **options):
                if one.name in self._pending:
                    one.copy.status = "pending"
                yield one

        monkeypatch.setattr(BlobClient, "start_copy_from_url", start_later)
        monkeypatch.setattr(BlobClient, "get_blob_properties", looked_at)
        monkeypatch.setattr(ContainerClient, "walk_blobs", walked)


@pytest.fixture
def copies(place, monkeypatch):
    return Copies(monkeypatch)


def staged(place):
    """A commit of one part, which can be repeated."""
    folder = Folder(place.url, "job")
    with folder.open_write("0") as file:
        file.write(b"rows")
    return lambda: list(folder.commit({PART: "0"}, str, 1))


def test_an_output_is_written_replaced_read_and_saved(place):
    write(place.url, "old")
    write(place.url, "ada", "ben")
    (_, listing), *parts = place.contents().items()
    assert list(zip(listing.decode().split(), [b"ada\t1\n", b"ben\t1\n"], strict=True)) == parts
    assert ["ada\t1", "ben\t1"] == [line.strip() for line, _ in run([f"{place.url}/"]).result()]
    run(["raw://x"]).result().save(f"{place.url}/x.txt")
    assert b"x\t1\n" == place.contents()["x.txt"]


@pytest.mark.ci
def test_a_backup_is_made_and_listed(place, cluster):
    DDFS(cluster).put(tag := uuid.uuid4().hex, ["raw://a"])
    Backups(place.url).create(tag, peer=cluster)
    assert 1 == len(Backups(place.url).list())


@pytest.mark.ci
def test_a_late_attempt_does_not_copy_over_a_part(place):
    for name, data in {"out/first": b"rows", "out/late": b"late"}.items():
        place.container.upload_blob(name, data)
    store = open_store(place.url)
    assert not store.move({"first": PART})
    assert not store.move({"late": PART})
    assert isinstance(store.move({"first": "other"})["first"], FileNotFoundError)
    assert {PART: b"rows"} == place.contents()


def test_a_ready_job_has_its_rows_although_copies_take_time(place, copies):
    write(place.url, "ada")
    assert [b"ada\t1\n"] == list(place.contents().values())[1:]


@pytest.mark.ci
def test_a_copy_that_fails_leaves_no_part_and_fails_the_job(place, copies):
    copies.ending = "failed"
    with pytest.raises((JobError, WorkerFailed), match=r"the copy to .* has failed"):
        write(place.url, "ada")
    assert all(name.startswith("_temporary/") for name in place.contents())


@pytest.mark.parametrize("ending", ["success", "aborted"])
def test_a_retried_commit_continues_a_copy_that_timed_out(place, copies, monkeypatch, ending):
    commit, copies.looks = staged(place), 1000
    with monkeypatch.context() as hurried:
        hurried.setattr("peerdisco.stores.copies.COPY_S_MAX", 0.1)
        with pytest.raises(WorkerFailed, match="is not complete after"):
            commit()
    assert [b"rows", b""] == list(place.contents().values())
    copies.looks, copies.ending = 0, ending
    open_store(place.url).names("")
    copies.ending = "success"
    commit()
    assert {"_SUCCESS": f"{PART}\n".encode(), PART: b"rows"} == place.contents()


def test_a_table_is_partitioned_and_added_to(place):
    with pytest.warns(UserWarning, match="contains an empty string"):
        check_partitions_and_appends(place.url)
    assert 4 == sum(not name.startswith(("_SUCCESS", "_writes/")) for name in place.contents())
