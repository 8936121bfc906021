"""Large inputs on real daemons: split into tasks, and read in ranges."""

import random
import re
import threading
from contextlib import suppress
from functools import partial
from hashlib import sha256
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from peerdisco import DDFS, Job, JobError
from peerdisco.demo.nodes import join_token_of
from peerdisco.functions import Task, parquet_reader

ROWS = 18_000
TEXT = b"".join(b"line %d %s\n" % (number, b"x" * 1000) for number in range(3000))


class Handler(BaseHTTPRequestHandler):
    """Serves `data` of its server, and counts the bytes."""

    def do_GET(self):
        server = self.server
        if server.later and server.sent > server.changes_at:
            server.data = server.later
        data = whole = server.data
        wanted = re.fullmatch(r"bytes=(\d+)-(\d*)", self.headers.get("Range", ""))
        is_partial = wanted and server.has_ranges
        self.send_response(206 if is_partial else 200)
        if is_partial:
            start = int(wanted[1])
            data = whole[start : int(wanted[2] or len(whole)) + 1]
            self.send_header("Content-Range", f"bytes {start}-{start + len(data) - 1}/{len(whole)}")
        if server.has_ranges:
            self.send_header("Accept-Ranges", "bytes")
        if server.has_etag:
            self.send_header("ETag", f'"{hash(whole)}"')
        self.send_header("Content-Length", str(len(data)))
        self.end_headers()
        server.sent += len(data)
        with suppress(ConnectionError):
            self.wfile.write(data)

    def log_message(self, *_):
        pass


@pytest.fixture
def web():
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.url = f"http://127.0.0.1:{server.server_port}/a"
        server.sent, server.has_ranges, server.has_etag = 0, True, True
        server.data, server.later, server.changes_at = TEXT, None, 1 << 19
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield server
        server.shutdown()
        thread.join()


@pytest.fixture(scope="module")
def table(tmp_path_factory):
    pa, parquet = pytest.importorskip("pyarrow"), pytest.importorskip("pyarrow.parquet")
    path, rng = tmp_path_factory.mktemp("table") / "a.parquet", random.Random(0)
    rows = pa.table({"id": range(ROWS), "wide": [rng.randbytes(1000) for _ in range(ROWS)]})
    parquet.write_table(rows, path, row_group_size=700)
    return path


def run(cluster, source, **more):
    return Job(peer=cluster).run(
        input=[source],
        map_reader=partial(parquet_reader, columns=["id"]),
        map=lambda batch, _: [(number, Task.taskid) for number in batch["id"].to_pylist()],
        **{"split_size": "10M", **more},
    )


def tasks_of(job):
    found = sorted(job.result())
    assert list(range(ROWS)) == [number for number, _ in found]
    return len({task for _, task in found})


@pytest.mark.parametrize("way", ["{path}", "file://{path}", "local://{path}", "tag://big", "{url}"])
def test_a_parquet_file_is_split_however_it_is_named(cluster, table, web, way):
    web.data = table.read_bytes()
    if way.startswith("tag"):
        DDFS(cluster).push("big", [table])
    job = run(cluster, way.format(path=table, url=web.url))
    assert tasks_of(job) == 2
    assert [pair for pair in job.result() if pair[1] == 1] == list(job.debug("map:1"))


@pytest.mark.ci
@pytest.mark.parametrize("lacks", ["has_ranges", "has_etag"])
def test_a_file_of_a_plain_server_is_one_task(cluster, table, web, lacks):
    web.data = table.read_bytes()
    setattr(web, lacks, False)
    assert tasks_of(run(cluster, web.url)) == 1


@pytest.mark.parametrize("size", ["10M", 0])
def test_only_the_wanted_columns_are_fetched_from_the_web(cluster, table, web, size):
    web.data = table.read_bytes()
    tasks_of(run(cluster, web.url, split_size=size))
    assert web.sent < len(web.data) / 20


@pytest.mark.quick
def test_a_parquet_file_that_changes_after_the_submission_is_refused(cluster, table, web):
    web.data = table.read_bytes()
    web.later, web.changes_at = web.data[:9000] + b"new" + web.data[9003:], 50_000
    with pytest.raises(JobError, match="has changed since the job was submitted"):
        run(cluster, web.url, retries=0).wait()


def test_a_blob_of_another_node_is_read_in_ranges(nodes, connect_to, table):
    """A node that stores nothing runs the tasks."""
    store = nodes("store")
    cluster = connect_to(store)
    DDFS(cluster).push("big", [table])
    nodes("compute", "--no-storage", "--slots", "2", join=join_token_of(store))
    cluster.pause_node("store")
    assert tasks_of(run(cluster, "tag://big")) == 2

    def reader(file, size, url):
        yield type(file.name).__name__, sha256(file.read()).hexdigest()
        yield size, sha256(Path(file.name).read_bytes()).hexdigest()

    job = Job(peer=cluster).run(input=["tag://big"], map_reader=reader, map=lambda one, _: [one])
    digest = sha256(table.read_bytes()).hexdigest()
    assert {"_Path": digest, table.stat().st_size: digest} == dict(job.result())


def lines(cluster, web):
    job = Job(peer=cluster).run(input=[web.url], map=lambda line, _: [(line, 0)])
    return "".join(line for line, _ in job.result()).encode()


@pytest.mark.ci
def test_a_signed_url_is_fetched_at_once(cluster, table, web):
    """It might have expired by the time of a later request."""
    web.url += "?signature=1"
    web.later, web.changes_at = b"expired", 0
    assert lines(cluster, web) == TEXT
    web.data, web.later = table.read_bytes(), None
    assert tasks_of(run(cluster, web.url, split_size=None)) == 1


@pytest.mark.parametrize("lacks", ["nothing", "has_ranges", "has_etag"])
def test_a_text_comes_from_any_server(cluster, web, lacks):
    setattr(web, lacks, False)
    assert lines(cluster, web) == TEXT
    assert web.sent < len(TEXT) * 1.2


@pytest.mark.quick("3031895", "3031890")
@pytest.mark.ci
@pytest.mark.parametrize("later", [TEXT + b"more\n", TEXT.upper(), TEXT[:9] + b"\n"], ids=len)
def test_a_text_that_changes_meanwhile_is_read_in_one_version(cluster, web, later):
    web.later, web.changes_at = later, 1 << 18
    assert later == lines(cluster, web)
