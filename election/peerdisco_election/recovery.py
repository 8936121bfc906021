"""Forced recovery: makes one member the whole group, after the majority has been lost for good.

Raft has no such operation, because it is unsafe. Entries that only the lost members had are gone,
and if those members come back, they could continue as a separate group. So only an operator can
start a recovery (`Groups.recover`), and it is recorded on disk.

Each recovery raises the group's `recoveries` count, called its recovery generation. Members of
different generations ignore each other's messages. A removed member that contacts the survivor sees
the new generation and resigns. It may then join again as a new member.

This module is pure.
"""

from collections.abc import Callable

from peerdisco_election import quorum
from peerdisco_election.core import Core
from peerdisco_election.effects import Effect
from peerdisco_election.errors import Dropped
from peerdisco_election.membership import configuration, configuration_entry
from peerdisco_election.messages import Recovery


def plan(core: Core, recoveries: int) -> Recovery:
    """Return what would be kept and lost if this node became its Raft group's only member.

    Nothing is changed. Raises Dropped if the group has a leader, or if this node is not a voter or
    is already the only member.
    """
    if core.leader is not None:
        raise Dropped(f"the group has a leader ({core.leader}) and needs no recovery")
    if not core.is_voter:
        raise Dropped("this node is not a voter of the group, so its log may be incomplete")
    if core.is_alone:
        raise Dropped("this node is already the only member of the group")
    lost = tuple(member for member in quorum.all_members(core.configuration) if member != core.me)
    return Recovery(
        number=recoveries + 1,
        index=core.log.last,
        term=core.log.last_term,
        committed=core.log.committed,
        lost=lost,
    )


def describe(recovery: Recovery, name_of: Callable[[str], str] = str) -> str:
    """Explain to an operator which log entries a forced recovery keeps, and which it may lose.

    `name_of` converts a node ID to the name to display.
    """
    unconfirmed = recovery.index - recovery.committed
    kept = f"keeps all entries up to {recovery.index} (term {recovery.term})"
    if unconfirmed:
        entries = "1 entry that was" if unconfirmed == 1 else f"{unconfirmed} entries that were"
        kept += f", including {entries} never confirmed as committed"
    lost = ", ".join(map(name_of, recovery.lost))
    return f"{kept}; loses any later entries that only {lost} had"


def force(core: Core, now: float) -> list[Effect]:
    """Make this node the only member of its group, without the consent of a majority.

    Its whole log becomes committed, including entries that were never confirmed.
    """
    core.log.floor = (0, 0)  # entries missing here are lost with the members that had them
    core.become_follower(core.term + 1, None, now)
    alone = configuration([core.me])
    core.write([configuration_entry(core.log.last + 1, core.term, alone)])
    core.commit_to(core.log.last, now)
    return core.finish(now)


def resign(core: Core, now: float) -> list[Effect]:
    """Step down, because another node has become the group's only member.

    That happens in a forced recovery that does not include this node. This node stops leading, and
    starts no more elections.
    """
    core.become_follower(core.term, None, now)
    core.apply_configuration(configuration([]), now)
    return core.finish(now)
