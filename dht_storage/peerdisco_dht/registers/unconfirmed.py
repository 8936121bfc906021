"""Reads thousands of registers with a few calls to each node, for display only.

A value is returned if a majority of the register's replicas have it. It then contains every
acknowledged write, but it may also contain a write that will still be undone. No decision may be
based on such a value.
"""

from collections.abc import Sequence
from contextlib import suppress
from itertools import batched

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
"""No further call is made once the responses exceed this total size."""


async def read_unconfirmed(context: StorageContext, names: Sequence[str]) -> dict[str, bytes]:
    """Read many replicated keys cheaply, and return their encoded values by name.

    The values may include uncommitted writes. A key is omitted if its replicas disagree, do not
    respond or are being moved, or if the result grows too large. The caller must read such keys
    individually.
    """
    usable = dict.fromkeys(context.members.usable())
    epoch = context.epochs.epoch
    peeks_by_node: dict[NodeId, list[Peek]] = {}
    votes_needed: dict[str, int] = {}
    async for name in in_steps(names):
        replicas, *earlier_sets = context.layouts.quorum_sets(partition_of_name(name))
        if earlier_sets:
            continue
        majority = len(replicas) // 2 + 1
        votes_needed[name] = majority
        peek = Peek(name)
        usable_replicas = [node for node in replicas if node in usable]
        for node in usable_replicas[:majority]:
            peeks_by_node.setdefault(node, []).append(peek)
    values: dict[str, bytes] = {}
    received_bytes = 0

    async def read_from(node: NodeId) -> None:
        nonlocal received_bytes
        timeout_s = context.config.call_timeout_s
        with suppress(OSError, StaleEpoch, BadMessage):
            for peeks in batched(peeks_by_node[node], PEEKS_PER_CALL, strict=False):
                if received_bytes > BYTES_MAX:
                    return
                reply = await context.epochs.call(
                    node, ACCEPT, AcceptorRequests(peeks), timeout_s=timeout_s, epoch=epoch
                )
                for peek, response in zip(peeks, complete(node, reply.items, peeks), strict=True):
                    value = response.value
                    received_bytes += len(value)
                    if response.granted and values.setdefault(peek.name, value) == value:
                        votes_needed[peek.name] -= 1

    await each(list(peeks_by_node), read_from)
    return {name: value for name, value in values.items() if not votes_needed[name]}
