"""Forced recovery: one member of a group that lost its majority becomes the whole group. Pure.

Raft has no such operation, and with reason: entries that only the lost members had are gone, and a
lost majority that comes back would continue on its own. So only an operator can start it
(`Groups.recover`), it is recorded in the store, and it begins a new recovery generation of the
group: the number of its `recoveries`. Members of different generations ignore each other's
messages. Removed members notice the new generation when they contact the remaining one; they
resign, and may join again as new members.

`plan` says what is kept and what may be lost before anything happens.
"""

from __future__ import annotations

from collections.abc import Callable

from peerdisco_election import quorum
from peerdisco_election.core import Core
from peerdisco_election.effects import Effect
from peerdisco_election.errors import Dropped
from peerdisco_election.membership import configuration, configuration_entry
from peerdisco_election.messages import Recovery


def plan(core: Core, recoveries: int) -> Recovery:
    """What a recovery from this member would keep. Raises Dropped when it is not allowed."""
    if core.leader is not None:
        raise Dropped(f"the group has a leader ({core.leader}) and needs no recovery")
    if not core.is_voter:
        raise Dropped("this node is not a voter of the group, so its log may be incomplete")
    if core.is_alone:
        raise Dropped("this node is already the only member of the group")
    lost = tuple(one for one in quorum.everyone(core.configuration) if one != core.me)
    return Recovery(recoveries + 1, core.log.last, core.log.last_term, core.log.committed, lost)


def describe(recovery: Recovery, name_of: Callable[[str], str] = str) -> str:
    """What is kept and what may be lost, as a message; `name_of` returns the names of members."""
    doubtful = recovery.index - recovery.committed
    kept = f"keeps all entries up to {recovery.index} (term {recovery.term})"
    if doubtful:
        one = doubtful == 1
        entries = "1 entry that was" if one else f"{doubtful} entries that were"
        kept += f", including {entries} never confirmed as committed"
    lost = ", ".join(map(name_of, recovery.lost))
    return f"{kept}; loses any later entries that only {lost} had"


def force(core: Core, now: float) -> list[Effect]:
    """Make this member the whole group, with its log as it is.

    All its entries become committed, including those whose state was unknown.
    """
    core.log.floor = (0, 0)  # entries missing here are lost with the members that had them
    core.become_follower(core.term + 1, None, now)
    alone = configuration([core.me])
    core.write([configuration_entry(core.log.last + 1, core.term, alone)])
    core.commit_to(core.log.last, now)
    return core.finish(now)


def resign(core: Core, now: float) -> list[Effect]:
    """Stop taking part in the group: do not vote, start elections or lead."""
    core.become_follower(core.term, None, now)
    core.adopt(configuration([]), now)
    return core.finish(now)
