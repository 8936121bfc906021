"""What the client asks the cluster and the file system for each query."""

import os
import threading
from urllib.parse import urlsplit

import pytest

pytest.importorskip("duckdb")

import pyarrow as pa
from pyarrow import parquet

from peerdisco import BadInput, connect, from_items, read
from peerdisco.client import file_cache
from peerdisco.client.transport.connection import Connection
from peerdisco.dataset.sources import files, statistics
from peerdisco.dataset.sources import parquet as sources

BARRIER_TIMEOUT_S = 30


@pytest.fixture
def requests(monkeypatch):
    """The method and the kind of resource of each request, apart from checks of liveness."""
    sent = []
    exchange = Connection.exchange

    def record(connection, method, path, *arguments, **options):
        kind = urlsplit(path).path.removeprefix("/api/v1/").partition("/")[0]
        is_repeated_wait = "wait_s" in path and sent[-1] == "GET jobs"
        if kind not in ("", "members") and not is_repeated_wait:
            sent.append(f"{method} {kind}")
        return exchange(connection, method, path, *arguments, **options)

    monkeypatch.setattr(Connection, "exchange", record)
    return sent


def test_a_tiny_query_needs_six_round_trips(whole_node, tmp_path, requests, monkeypatch):
    parquet.write_table(pa.table({"id": [1, 2]}), tmp_path / "orders.parquet")
    (tmp_path / "names.csv").write_text("id,name\n1,Ada\n")
    cluster = connect(whole_node.address)
    both_uploads = threading.Barrier(2, timeout=BARRIER_TIMEOUT_S)
    put_blob = cluster.put_blob

    def put_together(*arguments, **options):
        both_uploads.wait()
        return put_blob(*arguments, **options)

    monkeypatch.setattr(cluster, "put_blob", put_together)
    monkeypatch.setattr("peerdisco.dataset.execution.facts.own_file_view", lambda: "elsewhere")
    joined = read(tmp_path / "orders.parquet").join(read(tmp_path / "names.csv"), on="id")
    joined.write(str(tmp_path / "out.csv"), peer=cluster, single_task=True)
    assert (tmp_path / "out.csv").read_text() == "id,name\n1,Ada\n"
    uploads = ["POST blobs", "POST blobs"]
    assert requests == ["GET status", *uploads, "POST tags", "POST jobs", "GET jobs", "GET blobs"]


def test_a_repeated_query_reads_no_footer_but_sees_new_parts(whole_node, requests):
    peer = whole_node.address
    from_items({"id": [1, 2, 3]}, peer=peer).write("tag://requests:ids")
    joined = read("tag://requests:ids", peer=peer).join(from_items({"id": [1]}), on="id")
    assert joined.count(single_task=True) == 1
    requests.clear()
    assert joined.count(single_task=True) == 1
    assert requests == ["GET tags", "GET status", "POST jobs", "GET jobs", "GET blobs"]
    from_items({"id": [1]}, peer=peer).write("tag://requests:ids", mode="append")
    assert joined.count(single_task=True) == 2


@pytest.mark.ci
def test_equal_parquet_schemas_are_inspected_once(tmp_path, monkeypatch):
    """Arrow calls schemas equal that differ only in the name of a struct."""
    inspected, inspect = [], sources.read_parquet
    monkeypatch.setattr(files, "FILES_AT_ONCE", 1)
    monkeypatch.setattr(
        sources, "read_parquet", lambda *a, **k: inspected.append(a[1]) or inspect(*a, **k)
    )
    for number, name in enumerate("aaaaab"):
        table = pa.table({name: [{"x": 1}] * (number + 1)})
        parquet.write_table(table, tmp_path / f"{number}.parquet", store_schema=False)
    assert read(tmp_path).schema.names == ["a", "b"]
    assert len(inspected) == 2
    (tmp_path / "3.parquet").write_bytes((tmp_path / "3.parquet").read_bytes()[:-1])
    with pytest.raises(BadInput, match=r"3\.parquet"):
        read(tmp_path)


@pytest.mark.ci
def test_equal_parquet_schemas_with_different_metadata_are_each_inspected(tmp_path, monkeypatch):
    monkeypatch.setattr(files, "FILES_AT_ONCE", 1)
    table = pa.table({"shape": [b"1"]})
    for number in range(5):
        parquet.write_table(table, tmp_path / f"{number}.parquet")
    geoparquet = table.replace_schema_metadata({"geo": '{"columns": {"shape": {}}}'})
    parquet.write_table(geoparquet, tmp_path / "5.parquet")
    with pytest.warns(UserWarning, match="geometry type of 'shape'"):
        read(tmp_path)


@pytest.mark.ci
def test_a_footer_is_parsed_again_only_after_its_file_has_changed(tmp_path, monkeypatch):
    parsed = []
    parse = statistics.metadata_of
    monkeypatch.setattr(statistics, "metadata_of", lambda file: parsed.append(1) or parse(file))
    path = tmp_path / "ids.parquet"
    parquet.write_table(pa.table({"id": [1]}), path)
    joined = read(path).join(from_items({"id": [1]}), on="id")
    joined.explain()
    joined.explain()
    assert len(parsed) == 1
    modified_at = path.stat().st_mtime_ns
    parquet.write_table(pa.table({"id": [2]}), path)
    os.utime(path, ns=(modified_at + 1, modified_at + 1))
    joined.explain()
    assert len(parsed) == 2


@pytest.mark.ci
def test_the_file_cache_evicts_the_least_recently_used_entry(monkeypatch):
    monkeypatch.setattr(file_cache, "BYTES_MAX", 2 * (1000 + file_cache.ENTRY_OVERHEAD_BYTES))
    cache = file_cache.FileCache()
    cache.put("used", 1, 1000)
    cache.put("unused", 2, 1000)
    cache.get("used")
    cache.put("new", 3, 1000)
    cache.put("too large", 4, file_cache.ENTRY_BYTES_MAX + 1)
    assert [cache.get(key) for key in ("used", "unused", "new", "too large")] == [1, None, 3, None]
