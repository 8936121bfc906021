"""Planted bugs in Raft."""

from peerdisco.node.joining.members import ClusterMembers
from peerdisco_election import quorum
from peerdisco_election.candidate import Candidate
from peerdisco_election.core import Core
from peerdisco_election.leader import Leader
from peerdisco_sim.campaign.swarm import with_ephemeral
from peerdisco_sim.planted.bug import NO_FAULTS, bug, focus_schedule, put, replaces, with_work
from peerdisco_sim.run.schedule import Fault, Schedule, Value
from peerdisco_sim.streams import stream

LEADERS = 60
LEADERS_S = 60.0
FAR = {"latency_s_min": 0.02, "latency_s_max": 0.05}
"""Network conditions so slow that a leader can crash between its own write and its followers'."""

ONE_BY_ONE: dict[str, Value] = {"raft.append_entries_max": 1, "raft.inflight_appends_max": 1}


def _falling_leaders(seed: int) -> Schedule:
    """Build a schedule in which leaders repeatedly fail about 0.1 seconds after their election.

    The bug needs a chain of leaders that each crash at the wrong moment, which random faults do
    not produce.
    """
    draws = stream(seed, "planted", "figure 8")
    faults = []
    for _ in range(LEADERS):
        kind = draws.choice(("power_cut", "power_cut", "kill", "partition"))
        key = "for_s" if kind == "partition" else "back_s"
        after = round(draws.uniform(0.0, 0.12), 4)
        params: dict[str, Value] = {key: round(draws.uniform(0.2, 3.0), 3), "after_s": after}
        at = round(draws.uniform(1.0, LEADERS_S - 5), 3)
        faults.append(Fault(at, kind, draws.choice(("leader:new", "coordinator")), params))
    return focus_schedule(
        seed,
        work={"wordcount": {}},
        kinds=NO_FAULTS,
        faults=faults,
        knobs={**ONE_BY_ONE, "raft.election_timeout": 0.6, "raft.heartbeat_interval": 0.1},
        network=FAR,
        nodes=draws.choice((3, 4, 5)),
        duration_s=LEADERS_S,
    )


def _with_ephemeral(seed: int) -> Schedule:
    return with_ephemeral(focus_schedule(seed, work={"wordcount": {}}, kinds=("kill",), nodes=3))


@bug("E1", schedule=_with_ephemeral)
def ephemeral_voter() -> None:
    """Plant a bug that lets ephemeral nodes become voters of a job."""
    put(ClusterMembers, "without_ephemeral", lambda _self, nodes: list(nodes))


@bug("R3", "R4", schedule=_falling_leaders)
def figure_8() -> None:
    """Plant a bug that commits entries of old terms by counting replicas (Raft, 5.4.2)."""

    @replaces(Leader, "_advance_commit")
    def advance(self: Leader, now: float) -> None:
        core = self._core
        log = self._core.log
        before = log.committed
        index = quorum.quorum_value(core.configuration, self.match())
        if index > log.committed:
            entries = log.slice(log.committed + 1, index, 1 << 62, 1 << 62)
            self._uncommitted -= sum(len(entry.data) for entry in entries)
            core.commit_to(index, now)
        if log.committed > before:
            self._notify_commit(now)
            if self._reads.begin(log.committed):
                self._confirm_leadership()


@bug("R1", "R3", "R5", "R9", schedule=with_work("small_jobs"))
def early_vote() -> None:
    """Plant a bug that sends votes and acknowledgements before they are durable."""
    put(Core, "send_when_durable", Core.send)


def _drained_in_turn(seed: int) -> Schedule:
    """Build a schedule without faults, in which an operator drains one node after another."""
    return focus_schedule(
        seed,
        work={"operator": {"nodes_min": 3, "pause_s": 15.0}},
        kinds=NO_FAULTS,
        knobs={**ONE_BY_ONE, "layout.join_after_s": 0.5},
        network={},
        nodes=3,
        duration_s=300.0,
    )


@bug("R10", schedule=_drained_in_turn)
def lonely_candidate() -> None:
    """Plant a bug that makes a member start elections although it would not vote for itself.

    The member was once alone in its group, was replaced, and now joins again. While it replays the
    log, it is the only member that it knows of, so it starts one term after another. This happens
    in the layout's group when three nodes are drained in turn, because the group temporarily has a
    single voter.
    """
    original = Candidate._count_votes

    @replaces(Candidate, "_count_votes")
    def count(self: Candidate, now: float) -> None:
        if self._votes.get(self._core.me):
            self._votes[self._core.me] = self._core.log.reaches_floor
        original(self, now)

    put(Core, "may_start_election", Core.is_voter)
