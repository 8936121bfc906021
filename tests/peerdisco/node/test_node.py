"""How a node stops."""

import asyncio
import contextlib
import errno
import threading

import pytest

import peerdisco
from peerdisco.node.coordination.catalog.archive import Archive
from peerdisco_dht import StorageError
from peerdisco_sim.run.daemon import PEER_PORT, ReadyNodes, daemon
from peerdisco_sim.world.cluster import Cluster
from peerdisco_sim.world.disk import DiskFaults
from peerdisco_sim.world.machine import disk_of
from peerdisco_sim.world.world import World
from tests.simulated import frozen_heap  # noqa: F401 - a fixture
from tests.whole_node import WholeNode

pytestmark = pytest.mark.ci


def test_a_node_with_a_full_disk_stops_with_a_message() -> None:
    """Regression: an election on a full disk printed a traceback of a hundred lines."""
    with World(41) as world:
        ended: dict[str, str] = {}
        cluster, ready = Cluster(world, daemon), ReadyNodes(ended=ended.__setitem__)
        full = cluster.start("n1", (), ready)
        world.run_for(5.0)
        disk_of(full).faults = DiskFaults(write_error=errno.ENOSPC)
        cluster.start("n2", ((full.ip, PEER_PORT),), ready)  # whom the full one has to elect with
        world.run_for(60.0)
        assert "Free space or repair the file system, then restart the node" in ended["n1"]


@pytest.mark.quick
def test_a_disk_filled_by_others_first_refuses_data_and_then_stops_the_node() -> None:
    with World(42) as world:
        ended: dict[str, str] = {}
        cluster, ready = Cluster(world, daemon), ReadyNodes(ended=ended.__setitem__)
        machine = cluster.start("n1", (), ready)
        world.run_for(5.0)
        files = disk_of(machine).files
        files.foreign_bytes += files.free_bytes
        world.run_for(5.0)
        storage = ready.nodes["n1"].storage
        world.run_until_done(machine.spawn(storage.tags.append("t", [["raw://x"]])), 10)
        with pytest.raises(StorageError, match="the disk of this node is full"):
            world.run_until_done(machine.spawn(storage.blobs.put_bytes(b"x")), 10)
        world.run_for(60.0)
        assert {} == ended
        assert "read-only" == ready.nodes["n1"].api.cluster.members()[0].space

        files.foreign_bytes = 0
        world.run_for(5.0)
        assert "ok" == ready.nodes["n1"].api.cluster.members()[0].space
        world.run_until_done(machine.spawn(storage.blobs.put_bytes(b"x")), 10)

        files.foreign_bytes += files.unused_bytes
        with contextlib.suppress(StorageError, OSError):
            world.run_until_done(machine.spawn(storage.tags.append("t", [["raw://y"]])), 10)
        world.run_for(5.0)
        assert "stopped because its disk failed a write" in ended["n1"]


def test_a_node_that_stops_while_it_archives_a_job_warns_of_nothing(monkeypatch, caplog) -> None:
    async def nothing() -> None:
        pass

    async def write(*_: object) -> None:
        """Needs the storage in every turn, so that it meets any moment without one."""
        is_archiving.set()
        while True:
            whole.node.storage._background.start(nothing())
            await asyncio.sleep(0)

    is_archiving = threading.Event()
    monkeypatch.setattr(Archive, "write", write)
    whole = WholeNode()
    try:
        peerdisco.map(abs, [], peer=whole.address)
        assert is_archiving.wait(60)
        caplog.clear()
    finally:
        whole.close()
    assert [] == [one.message for one in caplog.records if one.levelname == "WARNING"]
