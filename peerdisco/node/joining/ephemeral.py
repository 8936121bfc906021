"""Decides where an ephemeral node may start, and when it stops by itself.

An ephemeral node only runs tasks, so any number of such nodes may vanish at once. The node
announces that it is ephemeral (`status/facts.py`). Other nodes then never choose it as a voter or
as a replica, and gossip forgets it soon after it has gone.
"""

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator, Callable, Sequence

from peerdisco.config import NodeConfig
from peerdisco.errors import ConfigurationError
from peerdisco.machine import Disk
from peerdisco.node.joining.identity import KEY_PATH
from peerdisco.node.joining.seed_joiner import known_addresses
from peerdisco.node.status.pauses import Pauses

logger = logging.getLogger(__name__)

MARK_PATH = "identity/ephemeral"
"""This file exists as long as only ephemeral nodes have used the data directory."""
CHECK_INTERVAL_S = 1.0
CLOSING_FRACTION = 0.1
"""A node accepts no new tasks during this final fraction of its lifetime."""
CLOSING_S_MAX = 300.0
"""The longest time for which a node takes no new tasks before its end."""


async def check_directory(disk: Disk, config: NodeConfig) -> None:
    """Record in the data directory whether its node is ephemeral.

    Raises ConfigurationError, and changes nothing, if an ephemeral node would create a new cluster.
    The same happens if it would reuse a permanent node's directory, because the cluster may rely on
    that node's data and votes.

    Call this before `load_identity`, which writes a key that makes the directory look used.
    """
    is_marked = await disk.size(MARK_PATH) is not None
    if not config.is_ephemeral:
        if is_marked:
            await disk.remove(MARK_PATH)
        return
    if not is_marked and await disk.size(KEY_PATH) is not None:
        raise ConfigurationError(
            "this data directory belongs to a permanent node, and may hold data or votes of its "
            "cluster. Give an ephemeral node a new directory with --data, or start this one "
            "without --ephemeral, --exit-when-idle and --exit-after."
        )
    if not config.seeds and not await known_addresses(disk):
        raise ConfigurationError(
            "an ephemeral node stores nothing, so it cannot found a cluster. Start a permanent "
            "node first, and pass the output of its `peerdisco token join` to this node with "
            "--join-file."
        )
    if not is_marked:
        await disk.write(MARK_PATH, b"")


class Lifetime:
    """Ends a node that has reached its time limit, or that has been idle for too long.

    The limits are `exit_after_s` and `exit_when_idle_s` in the node's configuration. Without them,
    the node runs until it is cancelled.

    Args:
        needed_by: Returns the names of the jobs that currently need this node.
        attempts: Returns how many task attempts have ended on this node. The count reveals short
            attempts that began and ended between two checks.
    """

    def __init__(
        self,
        config: NodeConfig,
        pauses: Pauses,
        needed_by: Callable[[], Sequence[str]],
        attempts: Callable[[], int],
    ) -> None:
        self._config = config
        self._pauses = pauses
        self._needed_by = needed_by
        self._attempts = attempts

    @contextlib.asynccontextmanager
    async def limit(self) -> AsyncIterator[None]:
        """Interrupt the `with` block when the node has run for `exit_after_s` seconds.

        This applies even if the node is still joining its cluster.
        """
        after_s = self._config.exit_after_s
        if after_s is None:
            yield
            return
        open_s = after_s - min(CLOSING_FRACTION * after_s, CLOSING_S_MAX)
        closing = asyncio.get_running_loop().call_later(
            open_s, self._pauses.close, "its time is almost up"
        )
        try:
            async with asyncio.timeout(after_s) as timeout:
                yield
        except TimeoutError:
            if not timeout.expired():
                raise
            logger.info("stopping reason=time_is_up after_s=%.0f", after_s)
        finally:
            closing.cancel()

    async def until_idle(self) -> None:
        """Wait until no job has needed this node for `exit_when_idle_s` seconds."""
        loop = asyncio.get_running_loop()
        idle_s = self._config.exit_when_idle_s
        if idle_s is None:
            await loop.create_future()
            return
        needed_at = worked_at = loop.time()
        attempts = self._attempts()
        while loop.time() - needed_at < idle_s:
            await asyncio.sleep(min(CHECK_INTERVAL_S, idle_s))
            now = loop.time()
            earlier_attempts = attempts
            attempts = self._attempts()
            if attempts != earlier_attempts:
                needed_at = worked_at = now
            elif jobs := self._needed_by():
                needed_at = now
                if now - worked_at >= idle_s:
                    worked_at = float("inf")  # This logs only once until the next attempt.
                    logger.info("not_idle needed_by=%s jobs=%d", jobs[0], len(jobs))
        logger.info("stopping reason=idle idle_s=%.0f", idle_s)
