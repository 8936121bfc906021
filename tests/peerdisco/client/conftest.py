"""Fixtures for the client: two whole nodes, and records of the requests that they get."""

import io

import fsspec
import pytest

from peerdisco.client import DDFS, Cluster
from peerdisco.client.filesystem import DDFSFileSystem
from peerdisco.client.target import parse_target
from peerdisco.client.transport.session import Session
from peerdisco.dataflow.record_stream import Batch, RecordWriter
from peerdisco.jobpack import parse
from peerdisco.node.coordination.jobs import Jobs
from peerdisco_dht.tags.tags import Tags
from tests.whole_node import Listeners


@pytest.fixture
def strangers(whole_node, monkeypatch):
    """A node of another cluster."""
    running = Listeners(monkeypatch, [whole_node])
    yield running
    running.close()


@pytest.fixture
def cluster(addresses):
    """Knows only the address of the first node."""
    made = Cluster(Session(parse_target(addresses[0]), retry_timeout_s=0.5))
    yield made
    made.session.close()


@pytest.fixture
def ddfs(cluster):
    return DDFS(cluster)


@pytest.fixture
def files(addresses):
    """`ddfs://` of the two nodes."""
    fsspec.register_implementation("ddfs", DDFSFileSystem, clobber=True)
    made = fsspec.filesystem("ddfs", peer=addresses[0], skip_instance_cache=True)
    yield made
    made.ddfs.cluster.session.close()


@pytest.fixture
def packs(monkeypatch):
    """The packs of all submitted jobs, by name."""
    submit, seen = Jobs.submit, {}

    async def watched(jobs, pack):
        seen[parse(pack).spec.name] = pack
        return await submit(jobs, pack)

    monkeypatch.setattr(Jobs, "submit", watched)
    return seen


@pytest.fixture
def operations(monkeypatch):
    """The operation ids of all changes of tags: session and number."""
    write, seen = Tags._write, []

    async def watched(tags, name, action, op_id, **more):
        seen.append(op_id)
        return await write(tags, name, action, op_id, **more)

    monkeypatch.setattr(Tags, "_write", watched)
    return seen


class Unclosed(io.BytesIO):
    def close(self):
        """Keep the contents."""


@pytest.fixture
def records():
    """Encodes (key, value) pairs as jobs write them."""

    def encode(pairs):
        file = Unclosed()
        writer = RecordWriter(file)
        writer.write(Batch([key for key, _ in pairs], [value for _, value in pairs], None))
        writer.close()
        return file.getvalue()

    return encode
