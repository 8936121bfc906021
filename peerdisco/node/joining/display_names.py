"""Remembers the display names of nodes, even after gossip has forgotten those nodes.

An operator may name a lost node in a command days later, and after several restarts. The names of
the nodes in the layout are therefore saved on disk. The names of other recent nodes stay in memory,
because a job's page shows where each attempt has run.
"""

import asyncio
import logging
from collections.abc import Callable

from peerdisco.machine import Disk
from peerdisco.node.saved_files import read_saved
from peerdisco.node.status.facts import FACTS_KEY, facts_of
from peerdisco_common.bounded import BoundedDict
from peerdisco_common.codec import Message, encode
from peerdisco_dht import Layout
from peerdisco_gossip import MemberChanged, Membership

logger = logging.getLogger(__name__)

PATH = "identity/names"
INTERVAL_S = 2.0
RECENT_MAX = 4096


class SavedNames(Message, frozen=True, array_like=True):
    """The content of the file that maps node IDs to display names."""

    names: dict[str, str]


class Names:
    """Maps node IDs to display names, and remembers the names of nodes that are gone."""

    def __init__(self, disk: Disk, membership: Membership, layout: Callable[[], Layout]) -> None:
        self._disk = disk
        self._membership = membership
        self._layout = layout
        self._recent: BoundedDict[str, str] = BoundedDict(RECENT_MAX)
        self._saved: dict[str, str] = {}
        self._epoch = 0
        """The layout epoch for which the names were last saved, or 0 if a name has changed."""
        membership.subscribe(self._on_member)

    def of(self, node: str) -> str:
        """Return a node's display name, or the start of its ID if the name is unknown.

        The empty ID, which stands for no node, has an empty name.
        """
        return self._look_up(node) or node[:8]

    async def load(self) -> None:
        if saved := await read_saved(self._disk, PATH, SavedNames, logger, "names_unreadable"):
            self._saved = saved.names

    async def run(self) -> None:
        """Save the storage nodes' display names whenever they change, until cancelled."""
        while True:
            await asyncio.sleep(INTERVAL_S)
            layout = self._layout()
            if layout.epoch == self._epoch:
                continue
            self._epoch = layout.epoch
            placements = (layout.placement, *layout.previous)
            placed = (node.id for placement in placements for node in placement.nodes)
            nodes = (*placed, *layout.voters, *layout.lost)
            names = {node: name for node in nodes if (name := self._look_up(node))}
            if names != self._saved:
                self._saved = names
                try:
                    await self._disk.write(PATH, encode(SavedNames(names)))
                except OSError as error:  # The node can run without this file.
                    logger.warning("names_not_saved path=%s error=%s", PATH, error)

    def _look_up(self, node: str) -> str:
        if name := self._recent.get(node):
            return name
        name = facts_of(self._membership.metadata_of(node, FACTS_KEY)).name
        return name or self._saved.get(node, "")

    def _on_member(self, change: MemberChanged) -> None:
        member = change.member
        name = facts_of(member.metadata.get(FACTS_KEY)).name
        if name and name != self._recent.get(member.id):
            self._recent[member.id] = name
            if not member.is_ephemeral:
                self._epoch = 0
