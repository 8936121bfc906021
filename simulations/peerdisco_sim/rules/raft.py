"""The correctness rules for every Raft group.

They follow figure 3.2 of Ongaro's dissertation. Pure: it does no I/O and reads no clock.

It gets the events of members, and calls `fail(rule, detail, node)` for violations. Every event
costs O(1), or O(entries in it). `checkers/raft.py` observes the real groups; tests construct the
events.

    R1  at most one leader per term                R2  log matching
    R3  committed entries are never lost           R4  all members apply the same entries
    R5  one vote per term, terms never go back, across restarts too
    R6  the commit index never goes back           R9  no two disjoint quorums
    R10 elections end: there is a leader, and it commits
"""

from collections import defaultdict
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field

type Fail = Callable[[str, str, str], None]
"""Reports a violation, given the rule, the detail and the node."""

COMPLETE_LAST = 256
"""How many of the latest committed entries are compared with a new leader's log."""

TERMS_MAX = 100
"""The maximum number of terms without a commit. More terms mean that elections never end."""


@dataclass(frozen=True, slots=True)
class LogEntry:
    """A Raft log entry, reduced to the fields that the rules compare."""

    term: int
    kind: int
    data: bytes


@dataclass(frozen=True, slots=True)
class Members:
    """A Raft configuration: the voters, and the outgoing voters during a joint consensus."""

    voters: tuple[str, ...]
    outgoing: tuple[str, ...] = ()

    def reached(self, nodes: Collection[str]) -> bool:
        """Return True if `nodes` form a quorum of this configuration."""
        sides = [side for side in (self.voters, self.outgoing) if side]
        return bool(sides) and all(
            2 * sum(node in nodes for node in side) > len(side) for side in sides
        )

    def reached_without(self, nodes: Collection[str]) -> bool:
        """Return True if a quorum exists that contains none of `nodes`."""
        all_nodes = (*self.voters, *self.outgoing)
        return self.reached([node for node in all_nodes if node not in nodes])


@dataclass(slots=True)
class _Group:
    """What the rules have observed of one Raft group.

    Voters of a new group vote in term 1 for the node that founds it, even if that node then fails
    before it is a candidate.
    """

    leaders: dict[int, str] = field(default_factory=dict)
    campaigned: dict[int, None] = field(default_factory=lambda: {0: None, 1: None})
    votes: dict[tuple[str, int], str] = field(default_factory=dict)
    entries: dict[tuple[int, int], tuple[LogEntry, int | None]] = field(default_factory=dict)
    applied: dict[int, LogEntry] = field(default_factory=dict)
    snapshots: dict[int, object] = field(default_factory=dict)
    sent_term: dict[str, int] = field(default_factory=dict)
    left: dict[str, int] = field(default_factory=dict)
    top: int = 0
    settled: int = 0
    members: Members | None = None


class RaftRules:
    """Checks all groups of a cluster."""

    def __init__(self, fail: Fail) -> None:
        self._fail = fail
        self._groups: defaultdict[str, _Group] = defaultdict(_Group)
        self._seen: dict[tuple[str, str], tuple[int, int]] = {}

    def group(self, name: str) -> _Group:
        """Return the record of a group, created on first use."""
        return self._groups[name]

    # -- members -----------------------------------------------------------------------------

    def recovered(self, group: str, node: str, term: int, commit: int) -> None:
        """Check that a restarted member has not forgotten a term in which it sent messages.

        See rule R5.
        """
        sent_term = self.group(group).sent_term.get(node, 0)
        if term < sent_term:
            detail = (
                f"{group}: came back in term {term} after it had sent a message in term {sent_term}"
            )
            self._fail("R5 term forgotten", detail, node)
        self._seen[group, node] = (term, commit)
        # The log that the node dissolved earlier no longer counts.
        self.group(group).left.pop(node, None)

    def forgotten(self, group: str, node: str, last: int = 0) -> None:
        """Record that a node has deleted its state for a Raft group.

        If the node returns to the group, it counts as a new member.

        The node may have acknowledged every entry up to index `last`.
        """
        self.group(group).left[node] = last
        self.group(group).sent_term.pop(node, None)
        self._seen.pop((group, node), None)

    def observed(self, group: str, node: str, term: int, commit: int) -> None:
        """Check that a member's term and commit index have not decreased.

        See rules R5 and R6.
        """
        before = self._seen.get((group, node), (0, 0))
        if term < before[0]:
            self._fail("R5 term went back", f"{group}: from {before[0]} to {term}", node)
        if commit < before[1]:
            self._fail("R6 commit went back", f"{group}: from {before[1]} to {commit}", node)
        self._seen[group, node] = (term, commit)

    # -- elections ---------------------------------------------------------------------------

    def campaigned(self, group: str, node: str, term: int) -> None:
        """Record that a node is a candidate or the leader in a term.

        This also checks that elections do not go on forever. See rule R10.
        """
        known = self.group(group)
        known.campaigned[term] = None
        if term > known.settled + TERMS_MAX:
            detail = f"{group}: term {term}, and nothing was committed since {known.settled}"
            self._fail("R10 elections without end", detail, node)

    def sent(self, group: str, node: str, term: int) -> None:
        """Record the term of a sent message, and check that this term has had a candidate.

        See rule R5.

        Pre-votes are not binding, and must not be passed to this method.
        """
        known = self.group(group)
        if term > known.sent_term.get(node, 0):
            known.sent_term[node] = term
            if term not in known.campaigned:
                self._fail(
                    "R5 term without candidate",
                    f"{group}: no member was a candidate in term {term}",
                    node,
                )

    def voted(self, group: str, node: str, term: int, candidate: str) -> None:
        """Record a vote, and check that the node votes for only one candidate per term.

        See rule R5.
        """
        other = self.group(group).votes.setdefault((node, term), candidate)
        if other != candidate:
            detail = f"{group}: in term {term} for {other} and for {candidate}"
            self._fail("R5 voted twice", detail, node)

    def led(
        self, group: str, node: str, term: int, last: int, term_of: Callable[[int], int | None]
    ) -> None:
        """Check a new leader. `term_of` returns the term of an entry in its log.

        It must be the term's only leader (R1), have all committed entries (R3), and be elected by
        votes that overlap every quorum (R9).
        """
        known = self.group(group)
        other = known.leaders.setdefault(term, node)
        if other != node:
            self._fail("R1 two leaders", f"{group}: {other} and {node} in term {term}", node)
        if term < max(known.leaders):
            # A leader that was elected this late may lack what leaders of later terms have
            # committed.
            return
        if last < known.top:
            detail = f"{group}: leads term {term} with {last} of {known.top} committed entries"
            self._fail("R3 committed entry lost", detail, node)
        for index in range(max(1, known.top - COMPLETE_LAST + 1), known.top + 1):
            mine = term_of(index)
            item = known.applied.get(index)
            if mine is not None and item is not None and mine != item.term:
                detail = f"{group}: entry {index} is of term {mine}, but {item.term} was committed"
                self._fail("R3 committed entry lost", detail, node)
                return
        self._elected_by_quorum(known, group, node, term)

    def _elected_by_quorum(self, known: _Group, group: str, node: str, term: int) -> None:
        if known.members is None or not known.members.voters:
            return
        voters = [
            voter
            for voter in dict.fromkeys((*known.members.voters, *known.members.outgoing))
            if (voter, term) in known.votes
        ]
        votes = [voter for voter in voters if known.votes[voter, term] == node]
        if known.members.reached_without([*votes, node]):
            detail = f"{group}: elected by {votes} alone in term {term}, members {known.members}"
            self._fail("R9 disjoint quorums", detail, node)

    # -- logs --------------------------------------------------------------------------------

    def wrote(
        self, group: str, node: str, index: int, item: LogEntry, previous_term: int | None
    ) -> None:
        """Check that a new log entry equals all other entries with the same index and term.

        See rule R2.

        `previous_term` is the term of the preceding entry, or None if that entry was compacted.
        """
        entries = self.group(group).entries
        key = (index, item.term)
        known = entries.setdefault(key, (item, previous_term))
        if known[0] != item:
            detail = f"{group}: two entries {index} of term {item.term}"
            self._fail("R2 log matching", detail, node)
        if known[1] is None:
            entries[key] = (item, previous_term)
        elif previous_term is not None and previous_term != known[1]:
            detail = f"{group}: different entries precede entry {index} of term {item.term}"
            self._fail("R2 log matching", detail, node)

    def applied(self, group: str, node: str, index: int, item: LogEntry) -> bool:
        """Check that all members apply the same entry at each log index.

        See rule R4.

        Returns True if this member is the first to apply the entry.
        """
        known = self.group(group)
        first = known.applied.setdefault(index, item)
        if first != item:
            detail = f"{group}: entry {index} of term {item.term}, elsewhere of term {first.term}"
            self._fail("R4 applied differently", detail, node)
        if index <= known.top:
            return False
        if index != known.top + 1 and known.top:
            self._fail("R4 gap", f"{group}: entry {index} follows {known.top}", node)
        known.top = index
        known.settled = max(known.settled, item.term)
        return True

    def committed(
        self, group: str, node: str, index: int, members: Sequence[Members], holders: Sequence[str]
    ) -> None:
        """Check that a committed log entry is durable on a quorum.

        `holders` lists the nodes that have the entry on disk. See rule R3.

        `members` are the configurations under which it may have been counted. Voters that have
        dissolved a finished job's group count as holders, since others may still begin a term.
        """
        left = [voter for voter, last in self.group(group).left.items() if index <= last]
        if not any(configuration.reached([*holders, *left]) for configuration in members):
            detail = f"{group}: entry {index} is durable on {list(holders)} only, of {members[0]}"
            self._fail("R3 committed before durable", detail, node)

    def reconfigured(self, group: str, members: Members) -> None:
        """Note a group's latest committed configuration."""
        self.group(group).members = members

    def snapshotted(self, group: str, node: str, index: int, term: int, state: object) -> None:
        """Check that a snapshot agrees with the log, and with other snapshots at its index.

        See rule R4.
        """
        known = self.group(group)
        item = known.applied.get(index)
        if item is not None and item.term != term:
            detail = f"{group}: a snapshot at {index} of term {term}, not {item.term}"
            self._fail("R4 snapshot of another log", detail, node)
        if known.snapshots.setdefault(index, state) != state:
            detail = f"{group}: two states after the same {index} entries"
            self._fail("R4 states differ", detail, node)
