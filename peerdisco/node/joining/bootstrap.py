"""Forms one cluster from new nodes that start together, with the same secret and the same seeds.

If two nodes each founded a cluster, the two clusters could never merge. Only the node at the first
seed address may therefore found the cluster. It waits until every seed has responded, and founds
the cluster only if no seed has a layout. Without that check, a first node that has lost its disk
would found a second cluster beside the existing one.
"""

import asyncio
import logging
from collections.abc import Callable

import msgspec

from peerdisco.node.joining.names import resolve
from peerdisco.node.joining.reachability import Reachability
from peerdisco.node.joining.seed_joiner import UDP_TIMEOUT_S, build_udp_error
from peerdisco.node.peers import Peers
from peerdisco_common.addresses import Address, format_address
from peerdisco_common.background import loop_time
from peerdisco_common.codec import BadMessage
from peerdisco_common.connection_errors import reason_of
from peerdisco_dht import Layout, decode_layout

logger = logging.getLogger(__name__)

WHO = "joining/who"
CALL_TIMEOUT_S = 5.0
RETRY_S = 1.0
REPEAT_S = 60.0
"""How often the log repeats an unchanged reason for waiting."""


class _Response(msgspec.Struct, frozen=True):
    """The result of asking one seed address whether a cluster exists.

    Attributes:
        node: The ID of the node at the address, if that node has no cluster yet.
        failure: Why the address did not respond, or "" if it did.
    """

    address: Address
    has_cluster: bool = False
    node: str = ""
    failure: str = ""


class Bootstrap:
    """Decides whether a new node must create a new cluster, or join an existing one."""

    def __init__(
        self, me: str, peers: Peers, reachability: Reachability, layout: Callable[[], Layout]
    ) -> None:
        self._me = me
        self._peers = peers
        self._reachability = reachability
        self._layout = layout
        peers.serve(WHO, self._on_who)

    async def must_found(self, seeds: tuple[Address, ...]) -> bool:
        """Contact the seed nodes, and return True if this node must create a new cluster.

        Returns False as soon as a cluster exists. Raises JoinFailed if the other nodes respond by
        TCP, but not by UDP.
        """
        logged_reason = ""
        logged_at = loop_time()
        while not self._has_layout():
            async with asyncio.TaskGroup() as tasks:
                requests = [tasks.create_task(self._ask_seed(seed)) for seed in seeds]
            responses = [response for request in requests for response in request.result()]
            members = [response.address for response in responses if response.has_cluster]
            if members:
                await self._check_udp(members)
                return False
            reason = self._find_obstacle(requests[0].result(), responses)
            if not reason:
                others = [response.address for response in responses if response.node != self._me]
                await self._check_udp(others)
                if self._has_layout():  # A member may have contacted this node during that check.
                    return False
                logger.info("founding_cluster all seeds have responded, and none has a cluster")
                return True
            if reason != logged_reason or loop_time() - logged_at >= REPEAT_S:
                logged_reason = reason
                logged_at = loop_time()
                logger.info("waiting_for_cluster %s", reason)
            await asyncio.sleep(RETRY_S)
        return False

    def _has_layout(self) -> bool:
        """Return True if a member of an existing cluster has sent us its list of storage nodes."""
        return self._layout().epoch > 0

    def _find_obstacle(self, first_seed: list[_Response], responses: list[_Response]) -> str:
        """Return why this node may not create a new cluster now, or "" if it may."""
        failures = dict.fromkeys(response.failure for response in responses if response.failure)
        if failures:
            return (
                "each seed must be the peer port of a running node with the same secret: "
                + "; ".join(failures)
            )
        founders = {response.node for response in first_seed}
        if len(founders) > 1:
            return "no cluster exists, and none is founded: the first seed must name a single node"
        if self._me not in founders:
            return "the node at the first seed is about to found it"
        if all(response.node == self._me for response in responses):
            return "the seeds name no other node that could tell whether the cluster exists"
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
            raise build_udp_error(tuple(dict.fromkeys(others)))

    async def _on_who(self, _peer: str, _body: bytes) -> bytes:
        return self._me.encode()
