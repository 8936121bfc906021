"""Stops a node whose cluster still runs a release that is too old (see `status/outdated.py`)."""

import asyncio
import logging

from peerdisco.errors import ConfigurationError
from peerdisco.node.status.facts import FACTS_KEY
from peerdisco.node.status.outdated import explain_stop, is_outdated, warn_of_outdated
from peerdisco_dht import Storage
from peerdisco_gossip import MemberChanged, Membership

logger = logging.getLogger(__name__)


class ReleaseCheck:
    """Watches gossip for outdated members.

    Attributes:
        is_turned_away: Whether the check has stopped a new node, which the cluster should forget.
    """

    def __init__(self, me: str, membership: Membership, storage: Storage) -> None:
        self._me = me
        self._membership = membership
        self._storage = storage
        self.is_turned_away = False
        self._has_news = asyncio.Event()
        membership.subscribe(self._on_member)

    def is_refused(self, node: str) -> bool:
        """Return True if this node must exchange nothing but gossip with `node`."""
        return is_outdated(self._membership.metadata_of(node, FACTS_KEY))

    async def run(self) -> None:
        """Log the outdated members. Raises ConfigurationError if there are too many of them."""
        await self._storage.wait_started()
        logged: tuple[str, ...] = ()
        while True:
            await self._has_news.wait()
            self._has_news.clear()
            members = self._membership.members()
            if reason := explain_stop(self._me, members, self._storage.layout):
                self.is_turned_away = not self._storage.layout.epoch
                raise ConfigurationError(reason)
            notices = warn_of_outdated(members)
            if notices and notices != logged:
                logger.warning("outdated_nodes advice=%r", *notices)
            logged = notices

    def _on_member(self, change: MemberChanged) -> None:
        if self.is_refused(change.member.id):
            self._has_news.set()
