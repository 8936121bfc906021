"""An upload of a blob that is already stored is acknowledged only by intact copies."""

import asyncio
import random

import pytest

from peerdisco_dht import Durability
from peerdisco_dht.blobs.blob_store import file_path
from peerdisco_dht.blobs.sending import UNOFFERED_BYTES_MAX
from tests.dht_storage.conftest import CONFIG, in_cluster
from tests.dht_storage.corruption import corrupt

pytestmark = pytest.mark.parametrize("size", [100_000, UNOFFERED_BYTES_MAX + 1])


async def upload(cluster, data):
    return (await cluster[0].storage.blobs.put_bytes(data, durability=Durability.ALL)).id


def count_intact_copies(cluster, blob, data):
    return sum(node.disk.synced.get(file_path(blob)) == data for node in cluster.nodes.values())


@in_cluster(3)
async def test_an_intact_copy_is_not_written_again(cluster, size):
    data = random.Random(1).randbytes(size)
    await upload(cluster, data)
    await upload(cluster, data)
    assert cluster[1].storage._blob_store.stored_bytes == size


@in_cluster(3)
async def test_corrupt_copies_are_replaced_even_if_they_were_just_verified(cluster, size):
    data = random.Random(1).randbytes(size)
    await upload(cluster, data)
    blob = await upload(cluster, data)
    for node in cluster.nodes.values():
        corrupt(node, blob)
    await upload(cluster, data)
    assert count_intact_copies(cluster, blob, data) == 3


@in_cluster(3)
async def test_a_copy_that_is_slow_to_verify_is_replaced(cluster, size):
    data = random.Random(1).randbytes(size)
    blob = await upload(cluster, data)
    corrupt(cluster[1], blob)
    read = cluster[1].disk.read

    async def read_slowly(*arguments):
        await asyncio.sleep(10 * CONFIG.transfer_timeout_s)
        return await read(*arguments)

    cluster[1].disk.read = read_slowly
    await upload(cluster, data)
    assert count_intact_copies(cluster, blob, data) == 3
