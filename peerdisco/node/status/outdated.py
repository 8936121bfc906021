"""Recognizes the members whose release is too old to work with.

Pure: it does no I/O and reads no clock.

A node exchanges only gossip with such a member, so that it notices when the member is upgraded. For
all other purposes, the member counts as stopped.
"""

from collections.abc import Iterable, Sequence

from peerdisco.node.status.facts import FACTS_KEY, facts_of, name_of
from peerdisco.spec.wire_versions import OLDEST_RELEASE, OLDEST_WIRE
from peerdisco_common.display import few
from peerdisco_dht import Layout
from peerdisco_gossip import Member, MemberState


def is_outdated(facts: bytes | None) -> bool:
    """Return True if a member's announced facts name a release before `OLDEST_RELEASE`."""
    return facts is not None and facts_of(facts).wire[1] < OLDEST_WIRE


def list_outdated(members: Iterable[Member]) -> list[Member]:
    """Return the running members whose release is too old."""
    running = (member for member in members if member.state < MemberState.DEAD)
    return [member for member in running if is_outdated(member.metadata.get(FACTS_KEY))]


def warn_of_outdated(members: Iterable[Member]) -> tuple[str, ...]:
    """Return a notice if the release of any running member is too old."""
    names = sorted(map(name_of, list_outdated(members)))
    if not names:
        return ()
    notice = (
        f"These nodes run a release before {OLDEST_RELEASE}, and count as stopped until they are "
        f"upgraded: {few(names)}."
    )
    return (notice,)


def explain_stop(me: str, members: Sequence[Member], layout: Layout) -> str:
    """Return why this node must stop, or "" if the cluster can work without the outdated members.

    The node stops if they are at least half of the storage nodes. It has then been upgraded too
    early, and the cluster would fail when the next nodes follow. A new node has no layout yet, so
    it counts all other permanent members.
    """
    nodes = [node.id for node in layout.nodes]
    nodes = nodes or [
        member.id for member in members if member.id != me and not member.is_ephemeral
    ]
    names = sorted(name_of(member) for member in list_outdated(members) if member.id in nodes)
    if not names or 2 * len(names) < len(nodes):
        return ""
    return (
        f"this node cannot work with nodes of a release before {OLDEST_RELEASE}: {few(names)}. "
        f"Upgrade every node to {OLDEST_RELEASE} first, or stop all nodes and upgrade them "
        "together."
    )
