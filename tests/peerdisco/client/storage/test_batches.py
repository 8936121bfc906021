"""Small blobs travel in batches, and end up exactly as if each had its own request."""

import io
import os
from collections import Counter

import pytest
from click.testing import CliRunner

from peerdisco.cli.transfer import cat
from peerdisco.client import BadInput, NotFound, Refused, Unavailable
from peerdisco.client.backup.backups import Backups
from peerdisco.client.storage import batches
from peerdisco.client.storage.chunks import whole
from peerdisco.client.storage.upload import identify_blob, upload
from peerdisco.client.transport.session import Session
from peerdisco.node.api.storage import batches as routes
from peerdisco.node.api.storage.blobs import BlobsApi
from peerdisco_common.rest import errors
from peerdisco_common.rest.messages import BATCH_PATH, SMALL_BLOB_BYTES_MAX
from peerdisco_common.rest.upkeep import QuotaView

pytestmark = pytest.mark.ci
SINGLE_PATH = "/api/v1/blobs"


@pytest.fixture
def requests(monkeypatch):
    """Counts the requests for blobs, by their method and route."""
    counts, send = Counter(), Session._response

    def count(session, request):
        for route in (BATCH_PATH, SINGLE_PATH):
            if request.path.startswith(route):
                counts[request.method, route] += 1
        return send(session, request)

    monkeypatch.setattr(Session, "_response", count)
    return counts


@pytest.fixture
def paths(tmp_path):
    """Twelve small files, of which two are equal and one is empty, and a large file among them."""
    contents = [os.urandom(30) for _ in range(9)]
    contents[4:4] = [b"", os.urandom(SMALL_BLOB_BYTES_MAX + 1), contents[0]]
    contents.append(os.urandom(SMALL_BLOB_BYTES_MAX))
    (tmp_path / "in").mkdir()
    for number, data in enumerate(contents):
        (tmp_path / "in" / f"{number:02}.bin").write_bytes(data)
    return sorted((tmp_path / "in").iterdir())


def read_all(paths):
    return {path.name: path.read_bytes() for path in paths}


@pytest.mark.quick
def test_push_and_pull_need_one_request_for_all_small_files(ddfs, paths, requests, tmp_path):
    _, entries = ddfs.push("small", paths)
    blobs = [identify_blob(io.BytesIO(path.read_bytes())) for path in paths]
    assert [entry[0] for entry in entries] == [blob.url for blob in blobs]
    assert read_all(ddfs.download("small", tmp_path / "out")) == read_all(paths)
    assert requests == {
        (method, route): 1 for method in ("GET", "POST") for route in (BATCH_PATH, SINGLE_PATH)
    }


def test_cat_prints_in_order_up_to_a_missing_tag(ddfs, paths, requests, addresses):
    ddfs.push("small", paths)
    result = CliRunner().invoke(cat, ["small", "absent"], env={"PEERDISCO": addresses[0]})
    assert result.exit_code
    assert result.stdout_bytes == b"".join(read_all(paths).values())
    assert requests["GET", BATCH_PATH] == requests["GET", SINGLE_PATH] == 1


def test_backup_and_restore_use_batches_and_notice_damage(ddfs, paths, requests, tmp_path):
    ddfs.put("copy", ddfs.push("small", paths)[1])
    backups = Backups(tmp_path / "backup")
    requests.clear()
    assert backups.create(peer=ddfs.cluster).blobs == len(paths) - 1
    assert backups.restore(prefix="a", peer=ddfs.cluster).blobs == len(paths) - 1
    assert requests["GET", SINGLE_PATH] == requests["POST", SINGLE_PATH] == 1
    assert requests["POST", BATCH_PATH] == 1
    assert read_all(ddfs.download("acopy", tmp_path / "out")) == read_all(paths)
    next((tmp_path / "backup").rglob("b3-*.30")).write_bytes(bytes(30))
    with pytest.raises(Exception, match="damaged"):
        backups.restore(prefix="b", peer=ddfs.cluster)
    assert not ddfs.exists("bsmall")


def test_a_batch_has_the_options_of_a_single_upload(cluster, monkeypatch):
    calls, put = [], BlobsApi.put

    def record(api, source, **options):
        calls.append(options)
        return put(api, source, **options)

    monkeypatch.setattr(BlobsApi, "put", record)
    options = {"replicas": 1, "durability": "local", "owner": "job", "tag": "t", "user": "ann"}
    assert cluster.put_blobs([b"abc"], **options) == [cluster.put_blob(b"abc", **options)]
    assert calls[0] == calls[1]
    assert (calls[0]["replicas"], calls[0]["size"], calls[0]["caller"].user) == (1, 3, "ann")


def test_a_batch_counts_against_a_quota(ddfs, paths):
    small = [path for path in paths if path.stat().st_size == 30]
    ddfs.cluster.set_quota(QuotaView(kind="prefix", name="limited", bytes=8 * 30))
    try:
        ddfs.cluster.put_blob(b"", tag="limited")  # This waits until the node knows the quota.
        with pytest.raises(Refused, match="quota of prefix 'limited' exceeded"):
            upload(ddfs.cluster, map(whole, small), tag="limited")
    finally:
        ddfs.cluster.remove_quota("prefix", "limited")


@pytest.mark.parametrize("is_lasting", [False, True])
def test_a_batch_that_fails_in_part_is_repeated_or_refused(ddfs, paths, monkeypatch, is_lasting):
    put, failures = BlobsApi.put, []

    async def fail(api, source, **options):
        if options["size"] == SMALL_BLOB_BYTES_MAX and (is_lasting or not failures):
            failures.append(errors.Unavailable("too few copies"))
            raise failures[-1]
        return await put(api, source, **options)

    monkeypatch.setattr(BlobsApi, "put", fail)
    if is_lasting:
        with pytest.raises(Unavailable, match="too few copies"):
            ddfs.push("small", paths)
        assert not ddfs.exists("small")
    else:
        ddfs.push("small", paths)
        assert {file.name: file.read() for file in ddfs.pull("small")} == read_all(paths)
    assert failures


def test_a_file_that_changes_fails_its_batch(cluster, paths):
    pieces = list(map(whole, paths))
    paths[1].write_bytes(b"shorter")
    with pytest.raises(BadInput, match=paths[1].name):
        upload(cluster, pieces)


def test_a_batch_is_limited(cluster):
    with pytest.raises(Refused, match="at most 100"):
        cluster.put_blobs([b""] * 101)
    with pytest.raises(Refused, match="too large"):
        cluster.put_blobs([bytes(routes.BODY_BYTES_MAX)])
    planned = batches.plan_uploads(dict.fromkeys(range(35), SMALL_BLOB_BYTES_MAX))
    assert list(map(len, planned)) == [16, 16, 1, 1, 1]
    assert len(cluster.put_blobs([bytes(SMALL_BLOB_BYTES_MAX)] * 16)) == 16
    assert list(map(len, batches.plan_uploads(dict.fromkeys(range(210), 0)))) == [100, 100, 10]


def test_a_lost_blob_is_reported_and_not_written_as_an_empty_file(
    ddfs, paths, tmp_path, monkeypatch
):
    lost = ddfs.push("small", paths)[1][2][0].removeprefix("blob:")
    stat = BlobsApi.stat
    monkeypatch.setattr(
        BlobsApi, "stat", lambda api, blob: stat(api, f"b3-{0:064}" if blob == lost else blob)
    )
    with pytest.raises(NotFound):
        ddfs.download("small", tmp_path / "out")
    assert not (tmp_path / "out" / paths[2].name).exists()


def test_blobs_that_a_batch_has_not_read_in_time_are_fetched_alone(
    ddfs, paths, requests, tmp_path, monkeypatch
):
    ddfs.push("small", paths)
    monkeypatch.setattr(routes, "READ_TIMEOUT_S", 0)
    assert read_all(ddfs.download("small", tmp_path / "out")) == read_all(paths)
    assert requests["GET", SINGLE_PATH] > 1
