"""A crawl by the real wget is read on real daemons, by datasets and by classic jobs."""

import gzip
import subprocess
import threading
from functools import partial
from http.server import BaseHTTPRequestHandler, HTTPServer, SimpleHTTPRequestHandler

import pytest

pytest.importorskip("duckdb")
pytest.importorskip("warcio")

from peerdisco import DDFS, Job, JobError, jobpack, read, result_iterator
from peerdisco.functions import warc_reader

pytestmark = pytest.mark.needs_extra("wget")

HTML = "text/html; charset=iso-8859-1"
PAGES = {"/plain": "café".encode("latin-1"), "/packed": b"word " * 9000, "/missing": b"no"}


class Site(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        body = PAGES[self.path]
        self.send_response(404 if self.path == "/missing" else 200)
        self.send_header("Content-Type", HTML)
        if self.path == "/packed":
            self.send_header("Content-Encoding", "gzip")
            self.send_header("Transfer-Encoding", "chunked")
            packed = gzip.compress(body)
            body = b"".join(b"%x\r\n%b\r\n" % (len(c), c) for c in (packed[:9], packed[9:], b""))
        else:
            self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


@pytest.fixture
def pages(tmp_path):
    """Crawl the site into a.warc.gz and b.warc, and return the responses that both contain."""
    with HTTPServer(("127.0.0.1", 0), Site) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        base = f"http://127.0.0.1:{server.server_port}"
        wget = ["wget", "--no-config", "--no-proxy", "-qO-", *(base + path for path in PAGES)]
        try:
            for options in (["--warc-file=a"], ["--warc-file=b", "--no-warc-compression"]):
                subprocess.run([*wget, *options], cwd=tmp_path, capture_output=True, check=False)
        finally:
            server.shutdown()
    return [
        (base + path, 404 if path == "/missing" else 200, HTML, body)
        for path, body in PAGES.items()
    ]


def assert_needs_libraries(cluster, job):
    spec = jobpack.parse(cluster.job_pack(job.name)).spec
    assert {"brotli", "warcio"} <= {library.module for library in spec.libraries}


@pytest.mark.ci
def test_a_dataset_reads_the_crawl(cluster, pages, tmp_path):
    responses = read(f"{tmp_path}/*.warc*", peer=cluster).filter("type = 'response'")
    result = responses.select("url", "status", "content_type", "payload").collect()
    assert sorted(result.rows()) == sorted(pages * 2)
    assert_needs_libraries(cluster, result.jobs[0])


def test_a_classic_job_reads_the_crawl_from_files_and_tags(cluster, pages, tmp_path):
    def keep_responses(record, params):
        if record["type"] == "response":
            yield record["url"], (record["status"], record["content_type"], record["payload"])

    files = [tmp_path / "a.warc.gz", tmp_path / "b.warc"]
    DDFS(cluster).push("archives:crawl", files)
    job = Job("archives", cluster).run(
        input=[*files, "tag://archives:crawl"], map_reader=warc_reader, map=keep_responses
    )
    assert sorted((url, *rest) for url, rest in result_iterator(job.wait())) == sorted(pages * 4)
    assert_needs_libraries(cluster, job)


def test_a_truncated_file_is_left_out_whole_if_the_job_allows_it(cluster, pages, tmp_path):
    (tmp_path / "b.warc").write_bytes((tmp_path / "b.warc").read_bytes()[:-9])
    urls = read(f"{tmp_path}/*.warc*", peer=cluster).filter("type = 'response'").select("url")
    with pytest.raises(JobError, match=r"b\.warc, offset \d+: the file ends"):
        urls.collect()
    assert len(urls.collect(max_failed_inputs=0.5)) == len(pages)


@pytest.mark.filterwarnings("ignore:.*(zero bytes|not valid UTF-8)")
def test_an_archive_that_was_stored_as_chunks_is_refused(cluster, pages, tmp_path):
    DDFS(cluster).chunk("archives:chunks", [tmp_path / "b.warc"], chunk_size=1000)
    with pytest.raises(JobError, match="Store it whole with `ddfs push`"):
        read("tag://archives:chunks", "warc", peer=cluster).count()


def test_odd_dates_and_codings_cause_one_warning_for_each_job(cluster, tmp_path):
    class Mislabelled(SimpleHTTPRequestHandler):
        def end_headers(self):
            self.send_header("Content-Encoding", "UTF-8")
            super().end_headers()

    for day in ("65", "66"):
        fields = f"WARC-Type: resource\nWARC-Date: 2009-03-{day}\nContent-Length: 1\n"
        (tmp_path / f"{day}.warc").write_text(f"WARC/0.18\n{fields}\na\n\n" * 2)
    with HTTPServer(("127.0.0.1", 0), partial(Mislabelled, directory=tmp_path)) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        urls = [f"http://127.0.0.1:{server.server_port}/{day}.warc" for day in ("65", "66")]
        try:
            result = read(urls, "warc", peer=cluster).select("date").collect(single_task=False)
        finally:
            server.shutdown()
    assert list(result.rows()) == [(None,)] * 4
    warnings = result.jobs[0].status().task_warnings
    assert sorted("WARC-Date" in text for text in warnings) == [False, True]
    assert any("no registered coding" in text for text in warnings)
