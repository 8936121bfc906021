"""Repair does not keep waiting for a peer that gossip calls alive, but that does not respond."""

import asyncio

import pytest

from peerdisco_dht.blobs.service import HOLD, KEEP
from peerdisco_dht.repair import repair as repair_module
from tests.dht_storage.conftest import CONFIG, in_cluster
from tests.dht_storage.repairing import all_in_place, fill

pytestmark = pytest.mark.ci


def hang(node, method):
    """Make a node's handler hang, and return the list of its callers."""
    callers = []

    async def handle(peer, _body):
        callers.append(peer)
        await asyncio.sleep(2 * CONFIG.call_timeout_s)
        return b""

    node.rpc.handlers[method.name] = handle
    return callers


@in_cluster(3)
async def test_a_scan_waits_for_a_silent_peer_in_one_batch_only(cluster, monkeypatch):
    monkeypatch.setattr(repair_module, "BATCH_MAX", 2)
    await fill(cluster, 40, size=10)
    await asyncio.sleep(5)
    working = cluster[2].rpc.handlers[HOLD.name]
    callers = hang(cluster[2], HOLD)
    repair = cluster[0].storage._repair
    await repair._scan(caches=True)
    assert len(callers) <= 2
    assert repair.progress().lacking_copies == 2
    cluster[2].rpc.handlers[HOLD.name] = working
    await cluster.eventually(lambda: not repair.progress().lacking_copies)


@in_cluster(2)
async def test_a_receiver_whose_disk_hangs_does_not_hold_up_the_copies_of_others(cluster):
    blobs = await fill(cluster, 200, size=10)
    hanging, healthy = cluster.start("n2"), cluster.start("n3")
    working = hanging.rpc.handlers[KEEP.name]
    callers = hang(hanging, KEEP)
    cluster.add(2, 3)
    owed = [blob for blob in blobs if healthy.id in healthy.storage.blobs.replica_set(blob)]
    await cluster.eventually(lambda: all(map(healthy.holds, owed)))
    assert len(callers) < len(blobs) / 5
    hanging.rpc.handlers[KEEP.name] = working
    await cluster.eventually(lambda: all_in_place(cluster, blobs))
