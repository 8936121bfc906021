"""Distinguishes a slow seed node from an unreachable one, and keeps waiting for a slow seed.

The kernel accepts connections on behalf of a busy process, whereas a firewall lets none through. A
node also listens for UDP on the same port, which distinguishes it from another program that accepts
connections and stays silent.
"""

import asyncio
import itertools
import logging
import ssl
from collections.abc import Awaitable, Callable, Sequence
from contextlib import closing, suppress

from peerdisco.errors import JoinFailed
from peerdisco_common.addresses import Address, format_address
from peerdisco_common.background import background, set_within

SLOW_SEED_TIMEOUT_S = 120.0
"""How long to keep retrying a slow seed after the first failure."""
PROMPT_S = 1.0
"""A seed is considered slow if its TLS handshake takes longer than this."""

logger = logging.getLogger(__name__)


async def while_slow[T](seeds: Sequence[Address], attempt: Callable[[int], Awaitable[T]]) -> T:
    """Call `attempt`, and retry it after a failure for as long as some seed node is slow.

    Each call receives the number of the attempt, starting at 1.
    """
    loop = asyncio.get_running_loop()
    failed_at = None
    numbers = itertools.count(1)
    while True:
        slow: list[Address] = []
        async with background() as spawn:
            for seed in seeds:
                spawn(_watch(seed, slow))
            try:
                return await attempt(next(numbers))
            except Exception as error:  # raised here, it would become an ExceptionGroup
                failure = error
        if not slow or type(failure) is not JoinFailed:
            raise failure
        names = ", ".join(map(format_address, slow))
        # The first attempt may have waited for a long time, until the seeds' machines had booted.
        failed_at = loop.time() if failed_at is None else failed_at
        waited_s = loop.time() - failed_at
        if waited_s >= SLOW_SEED_TIMEOUT_S:
            raise JoinFailed(
                f"could not join: {names} accepts connections, but has not responded in time for "
                f"{waited_s:.0f} s. That machine or this one is overloaded: start "
                "this node again when both are less busy."
            ) from failure
        logger.warning("seed_is_slow address=%s still_trying=true", names)


async def _watch(seed: Address, slow: list[Address]) -> None:
    """Probe a seed node, and add it to `slow` if it is reachable but responds slowly.

    Probing begins only after `PROMPT_S` seconds.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE  # nothing is sent
    while seed not in slow:
        await asyncio.sleep(PROMPT_S)
        with suppress(OSError):
            _, writer = await asyncio.open_connection(*seed)
            try:
                async with asyncio.timeout(PROMPT_S):
                    await writer.start_tls(context)
            except TimeoutError:
                if await _takes_datagrams(seed):
                    slow.append(seed)
            finally:
                writer.transport.abort()


async def _takes_datagrams(seed: Address) -> bool:
    """Return True unless the seed's host refuses a UDP datagram that is sent to its port.

    A running node ignores this test datagram.
    """
    refused = asyncio.Event()

    class Probe(asyncio.DatagramProtocol):
        def error_received(self, exc: Exception) -> None:
            if isinstance(exc, ConnectionRefusedError):
                refused.set()

    loop = asyncio.get_running_loop()
    transport, _ = await loop.create_datagram_endpoint(Probe, remote_addr=seed)
    with closing(transport):
        transport.sendto(b"\0")
        await set_within(refused, PROMPT_S)
    return not refused.is_set()
