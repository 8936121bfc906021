"""Hands the Raft groups that a faulty node leads to usable nodes.

Raft itself deposes a leader that cannot commit. A leader whose blob folder refuses writes, or that
accepts no new connections, still commits, but it may be unable to finish or report its job.
"""

import asyncio
from contextlib import suppress
from functools import partial

from peerdisco.node.status.usable import UsableMembers
from peerdisco_common.background import each
from peerdisco_election import Group, Groups, RaftError

INTERVAL_S = 4.0
TRANSFER_TIMEOUT_S = 2.0


async def resign_while_faulty(groups: Groups, members: UsableMembers) -> None:
    """Transfer this node's leaderships whenever it is faulty, until cancelled."""
    while True:
        await asyncio.sleep(INTERVAL_S)
        if groups.me not in members.usable():
            hosted = filter(None, map(groups.get, groups.names()))
            await each([*hosted], partial(_resign, groups.me, members))


async def _resign(me: str, members: UsableMembers, group: Group) -> None:
    followers = [node for node in group.followers if node in group.voters]
    successor = members.choose_performer([me, *followers])
    if successor != me:
        with suppress(RaftError):
            await group.transfer(successor, timeout=TRANSFER_TIMEOUT_S)
