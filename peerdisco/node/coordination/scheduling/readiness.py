"""`NodeReadiness`: what nodes say of a job's libraries or environment, and what follows. Pure.

Offers say what the job requires, and heartbeats say whether a node is ready, preparing or unable
(`coordination/agent/preparation.py`). Only the coordinator knows that; its successor asks again.
`fitness.py` uses it to keep nodes off the job, and `core.py` records the events that it returns.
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
"""The most events about single nodes that are recorded; more would displace all others."""
REASONS_SHOWN_MAX = 3
GONE_WAIT_S = 600.0
"""How long a job that has begun waits for a ready node, while none is known to be down. After a
restart, nodes do not know of those that have yet to return."""


@dataclass(frozen=True, slots=True)
class Candidates:
    """The nodes that could run a stage if they were ready: living ones, and those that are down.

    Attributes:
        is_narrowed: Whether other living nodes lack the stage's resources.
    """

    living: Sequence[str]
    absent: Sequence[str]
    is_narrowed: bool = False


class NodeReadiness:
    """Which nodes are ready for one job; `peers` is what else the coordinator knows of them.

    Attributes:
        is_changed: Whether the nodes' fitness must be judged anew; whoever does so resets it.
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
        """The nodes that have said that they are not ready, or lack something."""
        self._asked_since: dict[str, float] = {}
        """When each node that has not responded was first asked."""
        self._notes: list[tuple[str, str]] = []
        self._notes_left = NOTES_MAX
        self._building: dict[str, bool] = {}
        self._differences: dict[Difference, list[str]] = {}
        """The differing versions that no event has named yet, with the names of their nodes."""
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
        """The requirements to send to a node; None if it has them, since a lock may be large."""
        spec = self._draft.spec
        if spec is None or not self.applies or node in self._reported or self._draft.ended:
            return None
        return Requirements(spec.libraries, spec.environment)

    def allows(self, heartbeat: Heartbeat) -> bool:
        """Whether a heartbeat may get tasks in response."""
        reported = heartbeat.readiness
        return not self.applies or (reported is not None and reported.state is ReadyState.READY)

    def heard(self, node: str, reported: Readiness | None, now: float) -> None:
        """Note a node's readiness; None if it lacks the requirements, as after a restart."""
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
        ends_build = not is_preparing and self._building.pop(node, False)  # the timeline needs it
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
        """Whether a node has said that it will soon be ready or unable."""
        return self._state(node) is ReadyState.PREPARING

    def held_back(self, able: Sequence[str]) -> list[str]:
        """The nodes that still prepare, or that lack what items need while others may have it.

        If each lacks something, all get tasks, and each item finds out for itself.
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
        """Whether a living node has not responded for so long that nothing waits for it."""
        since = self._asked_since.get(node)
        return (
            since is not None and self._peers[node].offered_at - since >= self._config.all_failing_s
        )

    # The turn.

    def to_ask(self, stages: Sequence[Candidates], now: float) -> tuple[str, ...]:
        """The nodes to ask for a heartbeat, beyond those that are offered work.

        These are all that have not said anything once one lacks something; before that, one for
        each later stage, so that a job does not fail only then. Nodes that are not ready are asked
        at intervals: they may have restarted, or have got what they lacked.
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
        """The candidates of the stages that are not opened yet, or not done."""
        opened = self._draft.stages
        if self._draft.ended or self._draft.complete:
            return []
        return [one for n, one in enumerate(stages) if n >= len(opened) or not opened[n].is_done]

    def verdict(
        self, stages: Sequence[Candidates], now: float
    ) -> tuple[TaskError | None, tuple[str, ...]]:
        """Return the job's error if all nodes of a stage are unable, or else why the job waits.

        A job that has begun waits instead, if the nodes that were ready may be those that are away.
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
        """Return the events that are due for users, before these heartbeats are recorded."""
        events = [NodeChecked(node, text, False, wall) for node, text in self._notes]
        self._notes.clear()
        if self._differences and self._is_table_due(heartbeats, now):
            spec = self._draft.spec
            is_own = spec is not None and spec.environment is not None
            text = versions_warning(self._differences, has_environment=is_own)
            # Only the first is a warning.
            events.append(NodeChecked("", text, not self._named, wall))
            self._named.update(dict.fromkeys(self._differences))
            self._differences = {}
        return [] if self._draft.ended else events

    def _is_table_due(self, heartbeats: Iterable[Heartbeat], now: float) -> bool:
        """Whether to warn of versions now: once the nodes have responded, or if the job may end."""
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
        if not self._differences:
            self._differs_since = now
        rows = ((one.name, one.version, versions[one.module]) for one in self._libraries(versions))
        for row in dict.fromkeys(rows):
            if row not in self._named:
                self._differences.setdefault(row, []).append(self._name_of(node))

    # Texts.

    def _note(self, reported: Readiness, before: Readiness | None) -> str:
        """The text of the event for a node's new readiness; empty if it is worth none."""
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
        """Why these nodes are unable, with the nodes of each reason, and what to do."""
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
