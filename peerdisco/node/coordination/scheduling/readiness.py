"""`NodeReadiness`: tracks which nodes have the libraries or environment that a job requires.

Offers carry the job's requirements, and each node's heartbeats report whether it is ready,
preparing or unable to run the job (`coordination/agent/preparation.py`). This knowledge is not
replicated, so a new coordinator asks the nodes again.

`fitness.py` uses it to exclude nodes from the job, and `core.py` records the events that it
returns. This module is pure.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass

from peerdisco.messages import ErrorKind, Finished, Library, TaskError
from peerdisco.node.coordination.scheduling.config import CoordinationConfig
from peerdisco.node.coordination.scheduling.offers import Peer
from peerdisco.node.coordination.state.log_events import NodeChecked
from peerdisco.node.coordination.state.messages import (
    Heartbeat,
    Readiness,
    ReadyState,
    Requirements,
)
from peerdisco.node.coordination.state.state import JobState
from peerdisco.spec.library_notes import (
    PREPARING,
    Difference,
    described,
    differences_in,
    listed,
    remedy,
    versions_warning,
)
from peerdisco.spec.wire_versions import Feature, supports

NOTES_MAX = 100
"""The maximum number of events about individual nodes. More would crowd out all other events."""
REASONS_SHOWN_MAX = 3
GONE_WAIT_S = 600.0
"""How long a started job waits for a ready node when no node is known to be down.

After a restart, nodes do not know about the nodes that have yet to return.
"""


@dataclass(frozen=True, slots=True)
class Candidates:
    """The live and absent nodes that could run a stage if they were ready.

    Attributes:
        is_narrowed: Whether some live nodes were left out because they lack the stage's resources.
    """

    living: Sequence[str]
    absent: Sequence[str]
    is_narrowed: bool = False


class NodeReadiness:
    """Tracks the readiness that nodes report for one job. `peers` is shared with the core.

    Attributes:
        is_changed: Whether the nodes' fitness must be evaluated again. The caller that evaluates it
            resets this flag.
    """

    def __init__(
        self,
        draft: JobState,
        peers: dict[str, Peer],
        config: CoordinationConfig,
        name_of: Callable[[str], str],
    ) -> None:
        self._draft = draft
        self._peers = peers
        self._config = config
        self._name_of = name_of
        self._reported: dict[str, Readiness] = {}
        self._unready: dict[str, Readiness] = {}
        """The nodes that have reported that they are not ready, or that modules are missing."""
        self._asked_since: dict[str, float] = {}
        """When each node that has not responded was first asked."""
        self._notes: list[tuple[str, str]] = []
        self._notes_left = NOTES_MAX
        self._building: dict[str, bool] = {}
        self._differences: dict[Difference, list[str]] = {}
        """The version mismatches not yet reported in an event, with the affected nodes' names."""
        self._differs_since = 0.0
        self._gone_since: float | None = None
        warnings = draft.history.warnings
        self._named = dict.fromkeys(row for one in warnings for row in differences_in(one.message))
        self.is_changed = False

    @property
    def applies(self) -> bool:
        """Whether the job requires libraries or an environment, and its nodes can check them."""
        spec = self._draft.spec
        if spec is None or not supports(self._draft.wire, Feature.ENVIRONMENTS):
            return False
        return bool(spec.libraries) or spec.environment is not None

    def requirements_for(self, node: str) -> Requirements | None:
        """Return the requirements to send to a node, or None if it does not need them.

        They are sent only until the node reports its readiness, because a lock file may be large.
        """
        spec = self._draft.spec
        if spec is None or not self.applies or node in self._reported or self._draft.ended:
            return None
        return Requirements(spec.libraries, spec.environment)

    def allows(self, heartbeat: Heartbeat) -> bool:
        """Return True if the sender of this heartbeat is ready to receive tasks."""
        reported = heartbeat.readiness
        return not self.applies or (reported is not None and reported.state is ReadyState.READY)

    def heard(self, node: str, reported: Readiness | None, now: float) -> None:
        """Record a node's readiness. None means it lacks the requirements, as after a restart."""
        before = self._reported.get(node)
        if reported == before or not self.applies:
            return
        self.is_changed |= bool(self._unready)
        self._unready.pop(node, None)
        self._asked_since.pop(node, None)
        if reported is None:
            del self._reported[node]
            return
        self._reported[node] = reported
        if reported.state is not ReadyState.READY or reported.missing:
            self._unready[node], self.is_changed = reported, True
        is_preparing = reported.state is ReadyState.PREPARING
        # The end of a build is recorded even beyond NOTES_MAX, because the job's timeline needs it.
        ends_build = not is_preparing and self._building.pop(node, False)
        if (text := self._note(reported, before)) and (self._notes_left > 0 or ends_build):
            self._building[node] = is_preparing
            self._notes.append((node, text))
            self._notes_left -= 1
        if reported.versions and (before is None or reported.versions != before.versions):
            self._compare(node, dict(reported.versions), now)

    # Fitness.

    def is_unable(self, node: str) -> bool:
        return self._state(node) is ReadyState.UNABLE

    def is_preparing(self, node: str) -> bool:
        """Return True if the node has reported that it is still preparing for the job."""
        return self._state(node) is ReadyState.PREPARING

    def held_back(self, able: Sequence[str]) -> list[str]:
        """Return the nodes that should receive no tasks for now.

        These are the nodes that are still preparing, and those that lack more of the modules that
        items need than the best node does. If no node is best, because they lack different modules,
        they all receive tasks and each item succeeds or fails by itself.
        """
        if not self._unready:
            return []
        preparing = list(filter(self.is_preparing, able))
        lacks = {
            node: self._unready[node].missing if node in self._unready else ()
            for node in able
            if not self._is_silent(node)
        }
        best = min(lacks.values(), key=len, default=())
        if not all(module in missing for missing in lacks.values() for module in best):
            return preparing
        return preparing + [node for node, missing in lacks.items() if missing != best]

    def _state(self, node: str) -> ReadyState | None:
        return self._reported[node].state if node in self._reported else None

    def _is_silent(self, node: str) -> bool:
        """Return True if the node has ignored requests for so long that it is no longer awaited."""
        since = self._asked_since.get(node)
        return (
            since is not None and self._peers[node].offered_at - since >= self._config.all_failing_s
        )

    # The turn.

    def to_ask(self, stages: Sequence[Candidates], now: float) -> tuple[str, ...]:
        """Return the nodes to ask for their readiness, in addition to those offered work.

        Once any node lacks something, all nodes that have not reported are asked. Until then, one
        node is asked for each later stage, so that the job can fail before it reaches that stage.
        Nodes that are not ready are asked again periodically, because they may have restarted or
        obtained what they lacked.
        """
        if not self._unready and all(one is stages[0] for one in stages):
            return ()
        is_lacking = any(one.state is not ReadyState.PREPARING for one in self._unready.values())
        nodes: list[str] = []
        for stage in self._ahead(stages):
            unknown = [node for node in stage.living if node not in self._reported]
            if is_lacking:
                nodes += unknown
            elif len(unknown) == len(stage.living) and stage != stages[0]:
                nodes += unknown[:1]
            nodes += (node for node in stage.living if node in self._unready)
        due = [node for node in dict.fromkeys(nodes) if self._is_due(node, now)]
        for node in due[: self._config.offers_max]:
            self._peers.setdefault(node, Peer()).offered_at = now
        asked = (node for node in nodes if node in self._peers and node not in self._reported)
        self._asked_since = {node: self._asked_since.get(node, now) for node in asked}
        return tuple(due[: self._config.offers_max])

    def _is_due(self, node: str, now: float) -> bool:
        peer = self._peers.get(node) or Peer()
        if node in self._reported:
            return now >= max(peer.heard_at, peer.offered_at) + self._config.unseen_grace_s
        return now >= peer.offered_at + self._config.offer_interval_s

    def _ahead(self, stages: Sequence[Candidates]) -> list[Candidates]:
        """Return the candidates of the stages that have not finished, including unopened stages."""
        opened = self._draft.stages
        if self._draft.ended or self._draft.complete:
            return []
        return [one for n, one in enumerate(stages) if n >= len(opened) or not opened[n].is_done]

    def verdict(
        self, stages: Sequence[Candidates], now: float
    ) -> tuple[TaskError | None, tuple[str, ...]]:
        """Return an error if no node can run some stage, or a warning if the job should wait.

        The result is an (error, warnings) pair. A job that has already started waits instead of
        failing if the nodes that were able to run it may be temporarily away.
        """
        since, self._gone_since = self._gone_since, None
        for stage in self._ahead(stages) if self._unready else ():
            unable = [node for node in stage.living if self.is_unable(node)]
            silent = [node for node in stage.living if self._is_silent(node)]
            if not unable or len(unable) + len(silent) < len(stage.living):
                continue
            away = [node for node in (*stage.absent, *silent) if not self.is_unable(node)]
            why = self._reasons(unable)
            self._gone_since = now if away or since is None else since
            may_return = not stage.is_narrowed and now < self._gone_since + GONE_WAIT_S
            if self._draft.attempts_given and (away or may_return):
                return None, (f"the job waits for a node that is down or gone, since {why}",)
            if away:
                why += f"\n(Not asked, since down or unreachable: {self._names(away)})"
            which = "node that has the resources it asks for" if stage.is_narrowed else "node"
            message = f"the job can run on no {which}: {why}"
            return TaskError(ErrorKind.WORKER_LOST, message, is_unloadable=True), ()
        return None, ()

    def events(self, heartbeats: Iterable[Heartbeat], now: float, wall: float) -> list[NodeChecked]:
        """Return the readiness events to show the user. Call this before recording the reports."""
        events = [NodeChecked(node, text, False, wall) for node, text in self._notes]
        self._notes.clear()
        if self._differences and self._is_table_due(heartbeats, now):
            spec = self._draft.spec
            is_own = spec is not None and spec.environment is not None
            text = versions_warning(self._differences, has_environment=is_own)
            # Only the first report of version mismatches is flagged as a warning.
            events.append(NodeChecked("", text, not self._named, wall))
            self._named.update(dict.fromkeys(self._differences))
            self._differences = {}
        return [] if self._draft.ended else events

    def _is_table_due(self, heartbeats: Iterable[Heartbeat], now: float) -> bool:
        """Return True if the collected version mismatches should be reported now.

        They are held briefly, so that one event covers several nodes, but not if the job may end.
        """
        if now >= self._differs_since + self._config.offer_interval_s:
            return True
        outcomes = [report.outcome for one in heartbeats for report in one.reports]
        if outcomes and not any(map(len, self._draft.idle)):
            return True
        if not all(isinstance(one, Finished) for one in outcomes):
            return True
        has_offered = len(self._peers) > 1
        return has_offered and all(
            self._state(node) not in (None, ReadyState.PREPARING) for node in self._peers
        )

    def _compare(self, node: str, versions: dict[str, str], now: float) -> None:
        """Collect the version mismatches that a node reports, except those already announced."""
        if not self._differences:
            self._differs_since = now
        rows = ((one.name, one.version, versions[one.module]) for one in self._libraries(versions))
        for row in dict.fromkeys(rows):
            if row not in self._named:
                self._differences.setdefault(row, []).append(self._name_of(node))

    # Messages for the user.

    def _note(self, reported: Readiness, before: Readiness | None) -> str:
        """Return the event text for a change in a node's readiness, or "" if it needs no event."""
        if reported.state is ReadyState.PREPARING:
            return f"{PREPARING}{reported.text}" if reported.text else ""
        if reported.state is ReadyState.UNABLE:
            reason = reported.text or f"it lacks {described(self._libraries(reported.missing))}"
            return f"This node gets no tasks: {reason}"
        if reported.missing:
            return (
                f"This node lacks {described(self._libraries(reported.missing))}, which items need"
            )
        had_note = before is not None and bool(before.text or before.missing)
        return "This node is ready for the job's tasks" if had_note else ""

    def _reasons(self, unable: Sequence[str]) -> str:
        """Explain why these nodes cannot run the job, grouped by reason, and suggest a remedy."""
        groups: dict[Readiness, list[str]] = {}
        for node in unable:
            one = self._reported[node]
            groups.setdefault(Readiness(one.state, one.text, one.missing), []).append(node)
        parts = [
            f"on {self._names(nodes)}: {one.text}"
            if one.text
            else f"{self._names(nodes)} cannot import {described(self._libraries(one.missing))}"
            for one, nodes in list(groups.items())[:REASONS_SHOWN_MAX]
        ]
        if len(groups) > REASONS_SHOWN_MAX:
            parts.append("the job's events have the reasons of the other nodes")
        if missing := self._libraries([module for one in groups for module in one.missing]):
            installers = [self._reported[node].installer for node in unable]
            return f"{'; '.join(parts)}. {remedy(missing, installers)}"
        return "\n".join(["its environment cannot be built", *parts])

    def _libraries(self, modules: Collection[str]) -> list[Library]:
        spec = self._draft.spec
        return [one for one in spec.libraries if one.module in modules] if spec else []

    def _names(self, nodes: Iterable[str]) -> str:
        return listed(sorted(map(self._name_of, nodes)))
