"""Checks that the cluster can reach a new node at the address that the node is about to announce.

A machine behind NAT, in a container or on several networks can connect to the cluster, although the
cluster cannot connect back. As a member, it would store nothing, and other nodes could not fetch
its tasks' outputs. A new node therefore asks its seeds to call back before it joins the gossip.
"""

import asyncio
import logging
from collections.abc import Sequence

from peerdisco.errors import JoinFailed
from peerdisco.node.joining.names import resolve_all
from peerdisco.node.joining.reachability import Reachability
from peerdisco.node.joining.seed_joiner import UDP_TIMEOUT_S, build_udp_error
from peerdisco.node.peers import Peers
from peerdisco_common.addresses import Address, format_address, is_loopback
from peerdisco_common.codec import BadMessage, Message, decode, encode

logger = logging.getLogger(__name__)

CALL_BACK = "join/call-back"
IDENTIFY = "join/identify"
CALL_BACK_TIMEOUT_S = 4.0
REQUEST_TIMEOUT_S = 3 * CALL_BACK_TIMEOUT_S
"""A seed needs time to accept the request, and then to try TCP and UDP."""


class CallBack(Message, frozen=True, array_like=True):
    """Asks a node to test that it can reach the sender at `address`, by TCP and UDP."""

    address: Address


class CallBackResult(Message, frozen=True, array_like=True):
    """The result of testing whether a node can be reached at its address.

    `protocol` names the protocol that failed, and is empty on success.
    """

    protocol: str = ""
    reason: str = ""


class AddressCheck:
    """Tests whether nodes can reach each other at the addresses that they announce.

    It asks other nodes to contact this node, and does the same for them on request.
    """

    def __init__(self, peers: Peers, reachability: Reachability) -> None:
        self._peers = peers
        self._reachability = reachability
        peers.serve(CALL_BACK, self._on_call_back)
        peers.serve(IDENTIFY, self._on_identify)

    async def verify(self, address: Address, listen_port: int, seeds: Sequence[Address]) -> None:
        """Check that the seed nodes can reach this node at `address`.

        Raises JoinFailed if at least one seed has failed to reach it, and no seed has succeeded.

        A seed that is down, or that runs a release without this check, does not count.
        """
        if all(is_loopback(host) for host, _ in seeds):
            return
        numeric_seeds = await resolve_all(seeds)
        if await self._ask_seeds(address, numeric_seeds) is None:
            return
        # A machine that is still starting may have responded late, so it gets a second chance.
        failure = await self._ask_seeds(address, numeric_seeds)
        if failure is None:
            return
        is_udp = failure.protocol == "UDP"
        if is_udp and not await self._reachability.reach(list(seeds), timeout=UDP_TIMEOUT_S):
            raise build_udp_error(tuple(seeds))
        raise JoinFailed(
            f"could not join: the cluster cannot reach this node at {format_address(address)} by "
            f"{failure.protocol} ({failure.reason}). Start the node again with `--advertise "
            "HOST[:PORT]`, naming an address that the other nodes can reach. Firewalls, containers "
            f"and routers must pass both TCP and UDP from that address to port {listen_port} here."
        )

    async def _ask_seeds(self, address: Address, seeds: Sequence[Address]) -> CallBackResult | None:
        """Ask all seed nodes in parallel to contact this node at `address`.

        Returns one of their failures, or None if any seed succeeds.
        """
        results: list[CallBackResult] = []
        request = encode(CallBack(address))

        async def ask(seed: Address) -> None:
            try:
                response = await self._peers.call_address(
                    seed, CALL_BACK, request, timeout=REQUEST_TIMEOUT_S
                )
                result = decode(response, CallBackResult)
            except (OSError, BadMessage) as error:
                logger.debug("address_not_checked seed=%s error=%s", format_address(seed), error)
                return
            results.append(result)
            if not result.protocol:
                for task in tasks:
                    task.cancel()

        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(ask(seed)) for seed in seeds]
        has_failed = results and all(result.protocol for result in results)
        return results[0] if has_failed else None

    async def _on_call_back(self, sender: str, body: bytes) -> bytes:
        # A list of seeds may contain the new node itself, whose opinion is worthless.
        if sender == self._peers.me:
            return b""
        return encode(await self._call_back(sender, decode(body, CallBack).address))

    async def _call_back(self, node: str, address: Address) -> CallBackResult:
        try:
            response = await self._peers.call_address(
                address, IDENTIFY, b"", timeout=CALL_BACK_TIMEOUT_S
            )
        except OSError as error:
            return CallBackResult("TCP", str(error).removeprefix(f"{format_address(address)}: "))
        # Containers on different machines often have the same private address.
        if response != node.encode():
            return CallBackResult("TCP", "another node has that address")
        if not await self._reachability.reach([address], timeout=CALL_BACK_TIMEOUT_S, node=node):
            return CallBackResult("UDP", "no response in time")
        return CallBackResult()

    async def _on_identify(self, _sender: str, _body: bytes) -> bytes:
        return self._peers.me.encode()
