"""Logs the state changes of members under their display names.

A new member's name arrives shortly after the member itself, so its first log line waits for it.
"""

import logging

from peerdisco.machine import Log
from peerdisco.node.status.facts import FACTS_KEY, name_of
from peerdisco_common.bounded import BoundedDict
from peerdisco_gossip import MemberChanged, MemberState

logger = logging.getLogger(__name__)

UNNAMED_MAX = 4096


class MemberLog:
    """Writes one log line whenever another member joins, becomes suspected, dies or leaves."""

    def __init__(self, me: str, log: Log) -> None:
        self._me = me
        self._log = log
        self._unnamed: BoundedDict[str, bool] = BoundedDict(UNNAMED_MAX)
        """Living members that are not logged yet, because their names have not arrived."""

    def on_change(self, change: MemberChanged) -> None:
        """Log a change of a member's state. The caller subscribes this method to gossip."""
        member = change.member
        has_name = FACTS_KEY in member.metadata
        if has_name:
            self._log.name_node(member.id, name_of(member))
        is_due = self._unnamed.pop(member.id, False) or member.state is not change.previous
        if member.id == self._me or not is_due:
            return
        if member.state is MemberState.ALIVE and not has_name:
            self._unnamed[member.id] = True
            return
        logger.info("member name=%s id=%s state=%s", name_of(member), member.id, member.state.name)
