"""Chooses the nodes that a fault hits: by name, at random, or by the state of the cluster.

Random victims are rarely the interesting ones. Selectors read the state of the real nodes: which
one coordinates the running job, was elected within the last 100 ms, holds the last copies of a
blob, or is being written to. A selector that finds no node is tried again for a while. What it
found is recorded, so that a schedule can be written down again with node names only.

    n3            that node              any, any:2     that many running nodes, at random
    n1,n4         those nodes            half, minority that share of all nodes, at random
    coordinator   leads a running job    leader:new     was just elected, of any group
    follower      votes in a job's group leader:layout  leads the storage layout
    worker        runs an attempt        holder:last    hold the rarest blob
    writer        is being written to    joined:new     has just joined
    all           all nodes              source         is idle, and others read its outputs

With `:decided`, `coordinator` and `source` wait until an attempt runs that knows of a decision, and
name the coordinator of its job, or a node with outputs of the job's earlier stages.
`coordinator:committing` waits until a job has begun to commit its `output`, and
`coordinator:archiving` until a job has ended but is not archived yet.
"""

import re
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING

from peerdisco.node.runner.paths import split_segment_url
from peerdisco.node.status.facts import LAYOUT_GROUP
from peerdisco_common.grouping import group_pairs
from peerdisco_common.urls import SEGMENT
from peerdisco_sim.run.schedule import BadSchedule
from peerdisco_sim.streams import Stream

if TYPE_CHECKING:
    from peerdisco.node.assembly import Node
    from peerdisco.node.coordination.state.state import JobState
    from peerdisco.spec.messages.task_messages import Assignment
    from peerdisco_election import Group
    from peerdisco_sim.run.arena import Arena

JOB_PREFIX = "job/"
ROWS_MAX = 1000
NEW_S = 15.0
"""The seconds after its first start during which a node counts as newly joined."""

type Terms = dict[str, int]


class TargetResolver:
    """Chooses the nodes of a simulated cluster that a fault will hit.

    The random stream `draws` chooses among equally suitable nodes.
    """

    def __init__(self, arena: Arena, draws: Stream) -> None:
        self._arena = arena
        self.draws = draws

    def terms(self) -> Terms:
        """Return the newest term in which each Raft group has a leader.

        The target `leader:new` uses this to recognize leaders that are elected later.
        """
        terms: Terms = {}
        for _, node in self._nodes():
            for group in _list_led_groups(node):
                terms[group.name] = max(terms.get(group.name, 0), group.term)
        return terms

    def find(self, target: str, armed: Terms) -> list[str]:
        """Return the names of the nodes that currently match `target`, which may be none.

        `armed` is the result of `terms()` at the time when the fault was due.
        """
        kind, _, argument = target.partition(":")
        if kind not in SELECTORS:
            return [name for name in target.split(",") if name in self._arena.cluster.names]
        if kind == "leader" and argument == "new":
            return self._newly_elected(armed)
        return SELECTORS[kind](self, argument)

    # -- selectors ---------------------------------------------------------------------------

    def any(self, argument: str) -> list[str]:
        """Select random running nodes.

        The argument gives their number, which is one by default.
        """
        return self._sample(self._arena.cluster.running, int(argument or "1"))

    def all(self, _: str) -> list[str]:
        return self._arena.cluster.names

    def half(self, _: str) -> list[str]:
        """Select a random half of all nodes, rounded down."""
        names = self._arena.cluster.names
        return self._sample(names, max(1, len(names) // 2))

    def minority(self, _: str) -> list[str]:
        """Select a random minority of the nodes, but at least one node."""
        names = self._arena.cluster.names
        return self._sample(names, self.draws.randint(1, max(1, (len(names) - 1) // 2)))

    def performer(self, _: str) -> list[str]:
        """Select the node that runs the schedules and the periodic maintenance."""
        return self._pick_one(
            [name for name, node in self._nodes() if node.storage.collector.is_first()]
        )

    def coordinator(self, argument: str) -> list[str]:
        """Select a node that coordinates a job."""
        jobs = [assignment.job for assignment in self._after_decisions()] if argument else [""]
        if argument == "committing":
            jobs = [
                job
                for job, state in self._collect_states().items()
                if state.commit.has_begun(state.stages) and not state.ended
            ]
        elif argument == "archiving":
            jobs = [job for job, state in self._collect_states().items() if state.ended]
        led = (
            (name, _list_led_groups(node, JOB_PREFIX + job))
            for name, node in self._nodes()
            for job in jobs
        )
        return self._pick_one([name for name, groups in led if groups])

    def leader(self, argument: str) -> list[str]:
        """Select the leader of some Raft group.

        If the argument is `layout`, select the leader of the group that manages the storage layout.
        """
        prefix = LAYOUT_GROUP if argument == LAYOUT_GROUP else ""
        return self._pick_one(
            [name for name, node in self._nodes() if _list_led_groups(node, prefix)]
        )

    def follower(self, _: str) -> list[str]:
        """Select a node that is a member of a job's Raft group but not its leader."""
        followers = [
            name
            for name, node in self._nodes()
            if any(not group.is_leader for group in _list_groups(node, JOB_PREFIX))
        ]
        return self._pick_one(followers)

    def worker(self, _: str) -> list[str]:
        """Select a node that is running a task."""
        return self._pick_one([name for name, node in self._nodes() if node.runner.running()])

    def source(self, argument: str) -> list[str]:
        """Select an idle node that holds the inputs of a running task.

        With an argument, select a node whose outputs contributed to a running task's decision.
        """
        if argument:
            return self._pick_one(self._contributors())
        running = {name: node.runner.running() for name, node in self._nodes()}
        inputs = (
            given
            for attempts in running.values()
            for attempt in attempts
            for given in attempt.assignment.inputs
        )
        urls = (url for given in inputs for url in given.urls if url.startswith(SEGMENT))
        holders = [self._arena.name_of(split_segment_url(url)[0]) for url in urls]
        return self._pick_one(
            [name for name, attempts in running.items() if name in holders and not attempts]
        )

    def holder(self, _argument: str) -> list[str]:
        """Select all nodes that hold the blob with the fewest copies."""
        holders = group_pairs(
            (blob, name)
            for name, node in self._nodes()
            for blob, _size in node.storage.blobs.list_local(limit=ROWS_MAX)
        )
        rarest = min(map(len, holders.values()), default=0)
        blobs = [blob for blob, names in holders.items() if len(names) == rarest]
        return holders[self.draws.choice(blobs)] if blobs else []

    def writer(self, _: str) -> list[str]:
        """Select a node that is handling a client's write."""
        return self._pick_one([name for name, writes in self._arena.writing.items() if writes])

    def joined(self, _: str) -> list[str]:
        """Select a node that has recently joined the cluster."""
        now = self._arena.world.now
        born = self._arena.born
        return self._pick_one([name for name, at in born.items() if now - NEW_S < at and at > 0])

    # -- helpers -----------------------------------------------------------------------------

    def _after_decisions(self) -> list[Assignment]:
        running = (
            attempt.assignment for _, node in self._nodes() for attempt in node.runner.running()
        )
        return [attempt for attempt in running if any(given.count for given in attempt.contributed)]

    def _collect_states(self) -> dict[str, JobState]:
        hosted = (node.coordination.groups._hosted for _, node in self._nodes())
        return {job: group.replica.state for groups in hosted for job, group in groups.items()}

    def _contributors(self) -> list[str]:
        return [
            name
            for assignment in self._after_decisions()
            for name, node in self._nodes()
            if any(
                stage < assignment.stage
                for stage in node.runner.files._kept.get(assignment.job, ())
            )
        ]

    def _newly_elected(self, armed: Terms) -> list[str]:
        leaders = [
            name
            for name, node in self._nodes()
            if any(group.term > armed.get(group.name, 0) for group in _list_led_groups(node))
        ]
        return self._pick_one(leaders)

    def _nodes(self) -> list[tuple[str, Node]]:
        return list(self._arena.nodes(self._arena.cluster.names).items())

    def _pick_one(self, names: list[str]) -> list[str]:
        return [self.draws.choice(names)] if names else []

    def _sample(self, names: list[str], number: int) -> list[str]:
        chosen = self.draws.sample(names, min(number, len(names)))
        return [name for name in names if name in chosen]


def _list_groups(node: Node, prefix: str) -> list[Group]:
    """List the node's open Raft groups whose names begin with `prefix`."""
    groups = (node.groups.get(name) for name in node.groups.names() if name.startswith(prefix))
    return [group for group in groups if group is not None]


def _list_led_groups(node: Node, prefix: str = "") -> list[Group]:
    return [group for group in _list_groups(node, prefix) if group.is_leader]


SELECTORS: Mapping[str, Callable[[TargetResolver, str], list[str]]] = {
    "any": TargetResolver.any,
    "all": TargetResolver.all,
    "half": TargetResolver.half,
    "minority": TargetResolver.minority,
    "coordinator": TargetResolver.coordinator,
    "performer": TargetResolver.performer,
    "leader": TargetResolver.leader,
    "follower": TargetResolver.follower,
    "worker": TargetResolver.worker,
    "source": TargetResolver.source,
    "holder": TargetResolver.holder,
    "writer": TargetResolver.writer,
    "joined": TargetResolver.joined,
}
"""The selectors of targets, by the part of their name before the colon."""

_NAMES_AND_ARGUMENTS = re.compile(
    r"n\d+(,n\d+)*|any:[1-9]\d*|leader:(new|layout)|holder:last|joined:new"
    r"|(coordinator|source):decided|coordinator:(committing|archiving)"
)


def check_target(target: str) -> None:
    """Raise BadSchedule for a target that is neither a selector nor a list of node names.

    A named node need not exist yet: it may join during the run.
    """
    if target not in SELECTORS and not _NAMES_AND_ARGUMENTS.fullmatch(target):
        known = ", ".join(SELECTORS)
        raise BadSchedule(f"{target!r} is neither a node, such as n3, nor a selector: {known}")
