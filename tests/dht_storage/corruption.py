"""Corrupts stored blobs, and runs the scrub that finds them."""

import asyncio

from peerdisco_dht.blobs.blob_store import INLINE, file_path


def state_of(node):
    return node.storage.health.condition().scrub


async def scrubbed(cluster, node):
    """The state after a pass that begins now."""
    loop = asyncio.get_running_loop()
    cluster.wall_time = lambda: 1.5e9 + loop.time()
    began = state_of(node).last
    silent = await node.storage.health.scrub()
    assert not silent
    await cluster.eventually(lambda: state_of(node).last not in (None, began))
    return node.storage.health.condition().scrub


def corrupt(node, blob):
    """Change a byte in the middle of a copy, in its file or in the index."""
    for kept in (node.disk.files, node.disk.synced):
        if (path := file_path(blob)) in kept:
            data = bytearray(kept[path])
            data[len(data) // 2] ^= 4
            kept[path] = data
    key = INLINE + blob.encode()
    if key in node.index.rows:
        node.index.rows[key] = b"X" + node.index.rows[key][1:]
