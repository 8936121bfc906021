"""Runs a node on this machine: for a daemon, for an embedded node, or for a short piece of work."""

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable
from dataclasses import replace

from peerdisco.config import LOOPBACK, NodeConfig
from peerdisco.host.free_ports import free_ports
from peerdisco.host.local_tokens import publish_token
from peerdisco.machine import Machine
from peerdisco.node.assembly import Node
from peerdisco.node.node import run_node
from peerdisco.security.socket_owner import kernel_reports_users
from peerdisco_common.addresses import is_loopback

logger = logging.getLogger(__name__)

LOCAL_TOKEN_BYTES = 32
NICENESS = "execution.niceness"


def configure_alone() -> NodeConfig:
    """Return the configuration of an embedded node, with free loopback ports."""
    peer_port, http_port = free_ports(LOOPBACK, 2)
    return NodeConfig(
        name="embedded",
        advertise=(LOOPBACK, peer_port),
        listen_host=LOOPBACK,
        peer_port=peer_port,
        http_port=http_port,
        local=True,
    )


async def run_during[T](
    machine: Machine, config: NodeConfig, work: Callable[[Node], Awaitable[T]]
) -> T:
    """Start a node, await `work`, and stop the node. Raises the first error of either."""
    started: asyncio.Future[Node] = asyncio.get_running_loop().create_future()
    try:
        async with asyncio.TaskGroup() as tasks:
            running = tasks.create_task(run_with_local_token(machine, config, started.set_result))
            result = await work(await started)
            running.cancel()
    except ExceptionGroup as group:
        raise group.exceptions[0] from None
    return result


async def run_with_local_token(
    machine: Machine, config: NodeConfig, on_ready: Callable[[Node], None]
) -> None:
    """Run a node until it is stopped.

    If the kernel cannot identify the user of a local connection, a token is saved for the programs
    of the node's own user.
    """
    with contextlib.ExitStack() as stack:
        if is_loopback(config.http_host) and not kernel_reports_users(machine.from_own_user):
            config = replace(config, local_token=machine.entropy(LOCAL_TOKEN_BYTES).hex())
            try:
                stack.enter_context(
                    publish_token((config.http_host, config.http_port), config.local_token)
                )
            except (OSError, RuntimeError) as error:
                logger.warning(
                    "local_token_not_kept other programs of this user are refused unless the "
                    "node runs with --trust-local-users; error=%s",
                    error,
                )
        await run_node(machine, config, on_ready)
