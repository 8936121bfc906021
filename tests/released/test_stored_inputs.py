"""Programs of earlier releases store texts, list their chunks and read them, as they did then."""

import gzip
import json
import pickle
import urllib.request

import pytest

from peerdisco import DDFS, Job, result_iterator
from peerdisco.client import Cluster
from peerdisco.client.results import records_or_lines
from peerdisco.client.target import parse_target
from peerdisco.client.transport.session import Session
from peerdisco.disco.ddfs import DDFS as DiscoDDFS  # noqa: N811 - a class
from peerdisco.functions import this_inputs

pytestmark = pytest.mark.ci

LINES = [f"line {number}\n" for number in range(300)]
TEXT = "".join(LINES).encode()


@pytest.fixture(scope="module")
def ddfs(whole_node, tmp_path_factory):
    """Has the tag `log`: a file in several chunks."""
    files = DDFS(Cluster(Session(parse_target(whole_node.address))))
    path = tmp_path_factory.mktemp("inputs") / "may.log"
    path.write_bytes(TEXT)
    files.chunk("log", path, chunk_size=1000)
    yield files
    files.cluster.session.close()


def read(ddfs, inputs, **more):
    """Each entry of a job's inputs, with the names of its task's inputs."""
    job = Job(peer=ddfs.cluster).run(
        runner="inline", input=inputs, map=lambda line, _: [(line, this_inputs())], **more
    )
    return list(job.result())


def test_the_entry_of_a_chunk_is_one_url(ddfs):
    urls = [url for [url] in ddfs.blobs("log")]
    assert len(urls) == 3
    assert LINES == list(result_iterator(urls, reader=records_or_lines, peer=ddfs.cluster))
    listed = ddfs.blobs("log")
    assert [[url] for url in urls] == listed == json.loads(json.dumps(listed))
    assert [type(entry) for entry in pickle.loads(pickle.dumps(listed))] == [list] * 3


def test_listed_chunks_keep_the_name_of_their_file(ddfs):
    listed = ddfs.blobs("log")
    assert listed == [[blob] for blob, _ in ddfs.urls("log")]
    with pytest.raises(IndexError):
        listed[0][1]
    assert read(ddfs, listed) == [(line, ["may.log"]) for line in LINES]
    ddfs.put("copy", listed[:2])
    ddfs.chunk("again", "tag://copy")
    assert {file.name for tag in ("copy", "again") for file in ddfs.pull(tag)} == {"may.log"}
    names = result_iterator(listed, reader=lambda file, size, url: [url], peer=ddfs.cluster)
    assert all(name.endswith("may.log") for name in names)
    assert all("may_log" in entry[0] for entry in DiscoDDFS(ddfs.cluster).blobs("log"))


@pytest.mark.parametrize("listing", [DDFS.blobs, DDFS.urls])
def test_flattened_entries_are_read_once(ddfs, listing):
    urls = [url for entry in listing(ddfs, "log") for url in entry]
    assert LINES == [line for line, _ in read(ddfs, urls)]
    assert LINES == list(result_iterator(urls, reader=records_or_lines, peer=ddfs.cluster))


def test_a_task_that_reads_all_chunks_of_a_file_has_its_name_once(ddfs):
    job = Job(peer=ddfs.cluster).run(
        runner="inline", input=["tag://log"], reduce=lambda lines, _: [(this_inputs(), 1)]
    )
    assert list(job.result()) == [(["may.log"], 1)]


@pytest.mark.parametrize("headers", [{}, {"Content-Encoding": "gzip"}], ids=len)
def test_a_gzip_body_can_be_posted_as_chunks(ddfs, whole_node, headers):
    tag, body = f"posted:{len(headers)}", gzip.compress(TEXT)
    url = f"http://{whole_node.address}/api/v1/tags/{tag}/chunks"
    request = urllib.request.Request(url, body, {"X-Peerdisco": "1", **headers})
    with urllib.request.urlopen(request, timeout=60) as response:
        assert response.status == 201
    assert LINES == [line for line, _ in read(ddfs, [f"tag://{tag}"])]
    if not headers:
        own = read(ddfs, [f"tag://{tag}"], map_reader=lambda file, *_: gzip.GzipFile(fileobj=file))
        assert TEXT == b"".join(line for line, _ in own)
