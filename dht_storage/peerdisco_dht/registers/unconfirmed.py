"""Reading thousands of registers with a few calls to each node, for display only.

A value counts if a majority of its replicas have it. It has every acknowledged change, and may have
one that is still undone, so nothing must be decided by it.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from peerdisco_common.background import each
from peerdisco_common.codec import BadMessage
from peerdisco_dht.calls import complete
from peerdisco_dht.context import StorageContext
from peerdisco_dht.keys import partition_of_name
from peerdisco_dht.layout.epochs import StaleEpoch
from peerdisco_dht.pacing import in_steps
from peerdisco_dht.ports import NodeId
from peerdisco_dht.registers.acceptors import ACCEPT
from peerdisco_dht.registers.messages import AcceptorRequests, Peek

PEEKS_PER_CALL = 64
BYTES_MAX = 32 << 20
"""No further call is made once the responses have this total size."""


async def read_unconfirmed(context: StorageContext, names: Sequence[str]) -> dict[str, bytes]:
    """Read the encoded values of many registers; those left out must be read one by one."""
    alive, epoch = dict.fromkeys(context.members.alive()), context.epochs.epoch
    asks: dict[NodeId, list[Peek]] = {}
    lacking: dict[str, int] = {}
    async for name in in_steps(names):
        replicas, *earlier = context.layouts.quorum_sets(partition_of_name(name))
        if not earlier:
            lacking[name], peek = len(replicas) // 2 + 1, Peek(name)
            for node in [one for one in replicas if one in alive][: lacking[name]]:
                asks.setdefault(node, []).append(peek)
    values: dict[str, bytes] = {}
    received_bytes = 0

    async def ask(node: NodeId) -> None:
        nonlocal received_bytes
        with suppress(OSError, StaleEpoch, BadMessage):
            for start in range(0, len(asks[node]), PEEKS_PER_CALL):
                if received_bytes > BYTES_MAX:
                    return
                peeks = tuple(asks[node][start : start + PEEKS_PER_CALL])
                timeout_s = context.config.call_timeout_s
                found = await context.epochs.call(
                    node, ACCEPT, AcceptorRequests(peeks), timeout_s=timeout_s, epoch=epoch
                )
                for peek, held in zip(peeks, complete(node, found.items, peeks), strict=True):
                    received_bytes += len(held.value)
                    if held.granted and values.setdefault(peek.name, held.value) == held.value:
                        lacking[peek.name] -= 1

    await each(list(asks), ask)
    return {name: value for name, value in values.items() if not lacking[name]}
