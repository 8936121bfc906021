"""What earlier releases stored is opened whole."""

import tarfile
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from peerdisco import DDFS, Job, result_iterator
from peerdisco.client import Cluster
from peerdisco.client.errors import NotFound, Refused, TokenNeeded
from peerdisco.client.resolve import connect
from peerdisco.client.results import records_or_lines
from peerdisco.demo.nodes import join_token_of
from peerdisco.jobpack import PYTHON
from tests.peerdisco.end_to_end.conftest import ForkedDaemon
from tests.released import contents
from tests.released.nodes import unpack

pytestmark = pytest.mark.ci

HERE = Path(__file__).parent
ARCHIVES = sorted(HERE.glob("format-*.tar.xz"))
RECORDED_WITH = "3.11"
"""The Python whose functions the job has that was running."""


@pytest.fixture(scope="module", params=ARCHIVES, ids=lambda path: path.name)
def cluster(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Cluster]:
    """Today's daemons on the data of an earlier release."""
    root = tmp_path_factory.mktemp("stored")
    with tarfile.open(request.param) as archive:
        unpack(archive, root)
    nodes = [ForkedDaemon(root, name, ("--slots", "2")) for name in ("n1", "n2", "n3")]
    try:
        nodes[0].start()
        nodes[0].wait_ready()
        for node in nodes[1:]:
            node.start(join_token_of(nodes[0]))  # at other ports than they had
        for node in nodes:
            node.wait_ready(3)
        yield connect(",".join(node.http for node in nodes))
    finally:
        for node in nodes:
            node.stop()


@pytest.fixture
def ddfs(cluster: Cluster) -> DDFS:
    return DDFS(cluster)


def test_chunks_of_every_format_hold_their_lines(ddfs: DDFS) -> None:
    for form in contents.FORMATS:
        urls = ddfs.blobs(f"data:{form}")
        lines = list(result_iterator(urls, reader=records_or_lines, peer=ddfs.cluster))
        assert contents.LINES == [line.rstrip("\n") for line in lines], form


def test_pushed_files_come_back_byte_for_byte(ddfs: DDFS) -> None:
    found = sorted(file.read() for file in ddfs.pull("data:files"))
    assert sorted(contents.FILES.values()) == found


def test_tokens_still_protect_their_tag(ddfs: DDFS) -> None:
    with pytest.raises(TokenNeeded):
        ddfs.urls("data:secret")
    (file,) = (file.read() for file in ddfs.pull("data:secret", token=contents.READ_TOKEN))
    assert b"secret" == file
    with pytest.raises(TokenNeeded):
        ddfs.tag("data:secret", [["raw://x"]], token=contents.READ_TOKEN)


def test_a_hash_only_token_can_be_read_only_by_a_caller_who_presents_it(ddfs: DDFS) -> None:
    read, write = contents.READ_TOKEN, contents.WRITE_TOKEN
    assert ddfs.getattr("data:secret", "ddfs:read-token", token=read) == read
    assert ddfs.getattr("data:secret", "ddfs:write-token", token=write) == write
    with pytest.raises(Refused, match="set it again"):
        ddfs.getattr("data:secret", "ddfs:read-token", token=write)


def test_entries_attributes_and_tags_within_tags_are_there(ddfs: DDFS) -> None:
    assert contents.ENTRIES == ddfs.urls("data:entries")
    assert contents.NOTE == ddfs.getattr("data:entries", "note")
    assert contents.ENTRIES == list(ddfs.blobs("data:tree"))[-len(contents.ENTRIES) :]


def test_a_deleted_tag_is_gone_and_remembered(ddfs: DDFS) -> None:
    """For a week it can be brought back; the archive is older than that before long."""
    with pytest.raises(NotFound):
        ddfs.urls("data:gone")
    assert "data:gone" not in ddfs.list("data:")
    with suppress(NotFound):
        ddfs.undelete("data:gone")
        assert contents.ENTRIES[:1] == ddfs.urls("data:gone")


def test_quotas_hold(cluster: Cluster) -> None:
    (quota,) = cluster.quotas()
    assert contents.QUOTA == {name: getattr(quota, name) for name in contents.QUOTA}


def test_a_finished_job_keeps_its_results_and_events(cluster: Cluster, ddfs: DDFS) -> None:
    (job,) = cluster.jobs(prefix="ended@").jobs
    results = Job(job.name, cluster).wait(timeout=0)
    assert contents.WORDS == Counter(dict(result_iterator(results)))
    assert sorted(results) == sorted(ddfs.urls(f"disco:results:{job.name}"))
    texts = [text for _, (_, _, text) in Job(job.name, cluster).events()]
    assert "New job initialized!" == texts[0]
    assert texts[-1].startswith("READY")


def test_a_job_that_was_running_goes_on(cluster: Cluster) -> None:
    """Another minor of Python cannot run its functions, and says so."""
    (job,) = cluster.jobs(prefix="running@").jobs
    if PYTHON == RECORDED_WITH:
        results = Job(job.name, cluster).wait(timeout=90)
        expected = Counter(word for url in contents.SLOW for word in url[len("raw://") :].split())
        assert expected == Counter(dict(result_iterator(results)))
    else:
        deadline = time.monotonic() + 90
        while f"created with Python {RECORDED_WITH}" not in str([*Job(job.name, cluster).events()]):
            assert time.monotonic() < deadline
            time.sleep(0.1)
