"""Fills a simulated storage cluster, and checks where its replicas are."""

import random

from peerdisco_dht import Durability
from peerdisco_dht.blobs.messages import Role

LARGE = 100_000
"""Just more than fits into the index."""


async def fill(cluster, count, size=LARGE):
    """Blobs with all their copies."""
    draws = random.Random(5)
    blobs = []
    for number in range(count):
        node = cluster[number % len(cluster.nodes)]
        info = await node.storage.blobs.put_bytes(draws.randbytes(size), durability=Durability.ALL)
        blobs.append(info.id)
    return blobs


async def put_with_a_cache(cluster, size):
    """A fully replicated blob, its writer with a cache, and its replicas."""
    writer, draws = cluster[0], random.Random(9)
    while True:
        blobs = writer.storage.blobs
        blob = (await blobs.put_bytes(draws.randbytes(size), durability=Durability.ALL)).id
        replica_set = blobs.replica_set(blob)
        if writer.id not in replica_set:
            row = writer.storage._blob_store.row(blob)
            assert row
            assert row.role is Role.CACHE
            return blob, writer, [cluster.by_id(node) for node in replica_set]


def replica_set_of(cluster, blob):
    return set(next(iter(cluster.network.up.values())).storage.blobs.replica_set(blob))


def all_in_place(cluster, blobs):
    return all(replica_set_of(cluster, blob) <= set(cluster.replicas(blob)) for blob in blobs)
