"""Checks the manual's statements on how long deleted data stays on the disks."""

import asyncio
import random
from contextlib import suppress
from dataclasses import replace

import pytest

from peerdisco_dht import TAG_OWNER, StorageError
from tests.dht_storage.collecting import disturb, node, with_calendar
from tests.dht_storage.conftest import CONFIG

DAY_S = 300.0
RESTORE_DAYS = 2
DAYS_MAX = 3.2
"""Each daily collection starts a little late, and these days are much shorter than real ones."""
DAILY = replace(
    CONFIG,
    lease_s=DAY_S,
    trash_s=DAY_S,
    quarantine_s=RESTORE_DAYS * DAY_S,
    collection_interval_s=DAY_S,
    repair_interval_s=DAY_S / 24,
)


async def upload_until(cluster, until):
    """Append blobs to a tag, and return those whose upload has succeeded."""
    rng = random.Random(cluster.seed)
    blobs = []
    while asyncio.get_running_loop().time() < until:
        data = rng.randbytes(rng.choice([50, 70_000]))
        with suppress(StorageError, OSError, asyncio.CancelledError):
            blob = await node(cluster, rng).storage.blobs.put_bytes(data, owner=TAG_OWNER)
            blobs.append(blob.id)
            await node(cluster, rng).storage.tags.append("customers", [[f"blob:{blob.id}"]])
        await asyncio.sleep(1)
    return blobs


async def count_days_until_gone(cluster, blobs):
    days = 0.0
    while any(map(cluster.replicas, blobs)):
        await asyncio.sleep(DAY_S / 20)
        days += 1 / 20
    return days


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("now", [True, False])
def test_data_that_was_written_under_faults_leaves_all_disks_within_three_days(world, now, seed):
    async def story(cluster):
        with_calendar(cluster)
        await asyncio.sleep(cluster.rng.uniform(0, DAY_S))
        until = asyncio.get_running_loop().time() + 60
        blobs, _ = await asyncio.gather(upload_until(cluster, until), disturb(cluster, until))
        assert len(blobs) > 10
        await cluster[0].storage.tags.delete("customers", now=now)
        days = await count_days_until_gone(cluster, blobs) - (0 if now else RESTORE_DAYS)
        assert 0 < days < DAYS_MAX

    world(story, 5, seed=seed, config=DAILY)


def test_a_node_that_was_down_erases_the_data_within_three_days_of_its_return(world):
    async def story(cluster):
        with_calendar(cluster)
        blobs = await upload_until(cluster, asyncio.get_running_loop().time() + 20)
        await cluster.crash("n1")
        await cluster[0].storage.tags.delete("customers", now=True)
        assert await count_days_until_gone(cluster, blobs) < DAYS_MAX
        cluster.start("n1").storage.adopt(cluster.layout)
        await asyncio.sleep(1)
        assert any(map(cluster.replicas, blobs))
        assert await count_days_until_gone(cluster, blobs) < DAYS_MAX

    world(story, 4, config=DAILY)
