"""How new nodes that start together, with one secret and the same seeds, become one cluster.

Only the node at the first seed founds it, so there is no race. It does so only when every seed has
responded and none has a layout, so a first node that has lost its disk does not found another.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from dataclasses import dataclass

from peerdisco.node.joining.entrance import UDP_TIMEOUT_S, no_datagrams
from peerdisco.node.joining.names import resolve
from peerdisco.node.joining.reachability import Reachability
from peerdisco.node.peers import Peers
from peerdisco_common.addresses import Address, format_address
from peerdisco_common.codec import BadMessage
from peerdisco_common.connection_errors import reason_of
from peerdisco_dht import Layout, decode_layout

logger = logging.getLogger(__name__)

WHO = "joining/who"
CALL_TIMEOUT_S = 5.0
RETRY_S = 1.0
REPEAT_S = 60.0
"""How often the log repeats an unchanged reason for waiting."""


@dataclass(frozen=True, slots=True)
class _Response:
    """What is at one address of a seed: a cluster, a new node with that id, or a failure."""

    address: Address
    has_cluster: bool = False
    node: str = ""
    failure: str = ""


class Founding:
    """Decides whether a node without a layout founds the cluster."""

    def __init__(
        self, me: str, peers: Peers, reachability: Reachability, layout: Callable[[], Layout]
    ) -> None:
        self._me = me
        self._peers = peers
        self._reachability = reachability
        self._layout = layout
        peers.serve(WHO, self._on_who)

    async def is_my_task(self, seeds: tuple[Address, ...]) -> bool:
        """Wait until there is a cluster (False), or this node has to found it (True).

        Raises JoinFailed if the others respond by TCP only.
        """
        loop = asyncio.get_running_loop()
        logged, logged_at = "", loop.time()
        while not self._has_layout():
            async with asyncio.TaskGroup() as tasks:
                asked = [tasks.create_task(self._ask_seed(seed)) for seed in seeds]
            responses = [one for task in asked for one in task.result()]
            if members := [one.address for one in responses if one.has_cluster]:
                await self._check_udp(members)
                return False
            reason = self._obstacle(asked[0].result(), responses)
            if not reason:
                others = [one.address for one in responses if one.node != self._me]
                await self._check_udp(others)
                if self._has_layout():
                    return False
                logger.info("founding_cluster all seeds have responded, and none has a cluster")
                return True
            if reason != logged or loop.time() - logged_at >= REPEAT_S:
                logged, logged_at = reason, loop.time()
                logger.info("waiting_for_cluster %s", reason)
            await asyncio.sleep(RETRY_S)
        return False

    def _has_layout(self) -> bool:
        """Whether this node has a layout, which members that found it first may have passed on."""
        return self._layout().epoch > 0

    def _obstacle(self, first: list[_Response], responses: list[_Response]) -> str:
        """Why this node may not found the cluster now; empty if it may."""
        if failures := dict.fromkeys(one.failure for one in responses if one.failure):
            return (
                "each seed must be the peer port of a running node with the same secret: "
                + "; ".join(failures)
            )
        founders = {one.node for one in first}
        if len(founders) > 1:
            return "no cluster exists, and none is founded: the first seed must name a single node"
        if self._me not in founders:
            return "the node at the first seed is about to found it"
        if all(one.node == self._me for one in responses):
            return "the seeds name no other node, which could tell whether the cluster exists"
        return ""

    async def _ask_seed(self, seed: Address) -> list[_Response]:
        try:
            addresses = await resolve(seed)
        except OSError as error:
            return [_Response(seed, failure=f"{seed[0]}: {reason_of(error)}")]
        async with asyncio.TaskGroup() as tasks:
            asked = [tasks.create_task(self._ask(address)) for address in sorted(addresses)]
        return [task.result() for task in asked]

    async def _ask(self, address: Address) -> _Response:
        call = self._peers.call_address
        try:
            # Every release serves "layout/get"; only newer ones serve `WHO`.
            layout = decode_layout(await call(address, "layout/get", b"", timeout=CALL_TIMEOUT_S))
            if layout.epoch > 0:
                return _Response(address, has_cluster=True)
            node = await call(address, WHO, b"", timeout=CALL_TIMEOUT_S)
        except (OSError, BadMessage) as error:
            where = f"{format_address(address)}: "
            return _Response(address, failure=where + str(error).removeprefix(where))
        return _Response(address, node=node.decode(errors="replace"))

    async def _check_udp(self, others: list[Address]) -> None:
        if not await self._reachability.reach(others, timeout=UDP_TIMEOUT_S):
            raise no_datagrams(tuple(dict.fromkeys(others)))

    async def _on_who(self, _peer: str, _body: bytes) -> bytes:
        return self._me.encode()
