"""A watch knows the registers on its node: new ones, old ones, and those that it missed."""

import asyncio

import pytest

from peerdisco_dht.registers.rows import SCAN_ROWS
from tests.dht_storage.conftest import in_cluster

pytestmark = pytest.mark.ci


def watch_of(node):
    return node.storage.registers.watch("job/", lambda value: None if value == b"done" else value)


@in_cluster(3)
async def test_watch_tracks_selected_registers_with_its_prefix(cluster):
    registers, watch = cluster[0].storage.registers, watch_of(cluster[1])
    for key in ("job/a", "job/b", "job/c", "other"):
        await registers.create(key, b"active")
    await registers.compare_and_set("job/b", 1, b"done")
    await registers.delete("job/c")
    await asyncio.sleep(1.0)
    assert watch.found == {"a": b"active"}


@in_cluster(3)
async def test_watch_loads_existing_registers_and_refreshes_stale_ones(cluster):
    registers, names = cluster[0].storage.registers, [f"{n}" for n in range(SCAN_ROWS + 2)]
    for name in names:
        await registers.create(f"job/{name}", b"active")
    await asyncio.sleep(1.0)
    await cluster.crash("n1")
    await registers.compare_and_set("job/0", 1, b"done")
    await asyncio.sleep(5.0)
    watch = watch_of(cluster.start("n1"))
    assert not watch.is_complete
    await watch.load()
    assert (set(watch.found), watch.is_complete) == (set(names), True)
    await watch.refresh("0")
    assert set(watch.found) == set(names[1:])
