"""`ReadinessEvents`: tells the user which nodes lack a job's libraries, or have other versions.

`readiness.py` passes the nodes' reports to this module, which is pure.
"""

from collections.abc import Callable, Collection, Iterable, Mapping

from peerdisco.messages import Library
from peerdisco.node.coordination.state.log_events import NodeChecked
from peerdisco.node.coordination.state.messages import Readiness, ReadyState
from peerdisco.node.coordination.state.state import JobState
from peerdisco.spec.reports.library_notes import (
    PREPARING,
    Difference,
    describe_libraries,
    differences_in,
    listed,
    remedy,
    versions_warning,
)
from peerdisco_common.grouping import group_pairs

NODE_EVENTS_MAX = 100
"""The maximum number of events about individual nodes. More would crowd out all other events."""
REASONS_SHOWN_MAX = 3


class ReadinessEvents:
    """Describes changes in the nodes' libraries and environments for a job's user.

    The descriptions become `NodeChecked` events and error messages.

    Attributes:
        mismatches_since: When the oldest unannounced version mismatch was reported.
    """

    def __init__(self, draft: JobState, name_of: Callable[[str], str]) -> None:
        self._draft = draft
        self._name_of = name_of
        self._node_events: list[tuple[str, str]] = []
        self._node_events_left = NODE_EVENTS_MAX
        self._is_building: dict[str, bool] = {}
        self._mismatches: dict[Difference, list[str]] = {}
        """The version mismatches that no event has announced, with the affected nodes' names."""
        self._announced = dict.fromkeys(
            mismatch
            for warning in draft.history.warnings
            for mismatch in differences_in(warning.message)
        )
        self.mismatches_since = 0.0

    @property
    def has_mismatches(self) -> bool:
        return bool(self._mismatches)

    def on_change(
        self, node: str, report: Readiness, previous: Readiness | None, now: float
    ) -> None:
        """Queue events for a node whose report on the job's libraries or environment changed."""
        is_preparing = report.state is ReadyState.PREPARING
        # The end of a build is recorded even beyond the limit, because the job's timeline needs it.
        ends_build = not is_preparing and self._is_building.pop(node, False)
        text = self._describe_change(report, previous)
        if text and (self._node_events_left > 0 or ends_build):
            self._is_building[node] = is_preparing
            self._node_events.append((node, text))
            self._node_events_left -= 1
        if report.versions and (previous is None or report.versions != previous.versions):
            self._collect_mismatches(node, dict(report.versions), now)

    def take_node_events(self, wall: float) -> list[NodeChecked]:
        """Remove and return the queued events about individual nodes."""
        events = [
            NodeChecked(node=node, text=text, is_warning=False, at=wall)
            for node, text in self._node_events
        ]
        self._node_events.clear()
        return events

    def take_mismatch_event(self, wall: float) -> NodeChecked:
        """Return one event that announces all collected mismatches of library versions."""
        spec = self._draft.spec
        has_environment = spec is not None and spec.environment is not None
        text = versions_warning(self._mismatches, has_environment=has_environment)
        # Only the first report of version mismatches is flagged as a warning.
        event = NodeChecked(node="", text=text, is_warning=not self._announced, at=wall)
        self._announced.update(dict.fromkeys(self._mismatches))
        self._mismatches = {}
        return event

    def explain_inability(self, reports: Mapping[str, Readiness]) -> str:
        """Explain why these nodes cannot run the job, grouped by reason, and suggest a remedy."""
        nodes_by_reason = group_pairs(
            ((report.text, report.missing), node) for node, report in reports.items()
        )
        reasons = []
        for (text, missing), nodes in list(nodes_by_reason.items())[:REASONS_SHOWN_MAX]:
            names = self.format_names(nodes)
            if text:
                reasons.append(f"on {names}: {text}")
            else:
                reasons.append(
                    f"{names} cannot import {describe_libraries(self._find_libraries(missing))}"
                )
        if len(nodes_by_reason) > REASONS_SHOWN_MAX:
            reasons.append("the job's events list the reasons for the other nodes")
        all_missing = [module for _, missing in nodes_by_reason for module in missing]
        libraries = self._find_libraries(all_missing)
        if libraries:
            installers = [report.installer for report in reports.values()]
            return f"{'; '.join(reasons)}. {remedy(libraries, installers)}"
        return "\n".join(["its environment cannot be built", *reasons])

    def format_names(self, nodes: Iterable[str]) -> str:
        return listed(sorted(map(self._name_of, nodes)))

    def _collect_mismatches(self, node: str, versions: dict[str, str], now: float) -> None:
        """Collect the version mismatches that a node reports, except those already announced."""
        if not self._mismatches:
            self.mismatches_since = now
        mismatches = dict.fromkeys(
            (library.name, library.version, versions[library.module])
            for library in self._find_libraries(versions)
        )
        for mismatch in mismatches:
            if mismatch not in self._announced:
                self._mismatches.setdefault(mismatch, []).append(self._name_of(node))

    def _describe_change(self, report: Readiness, previous: Readiness | None) -> str:
        """Return the event text for a change in a node's readiness, or "" if it needs no event."""
        if report.state is ReadyState.PREPARING:
            return f"{PREPARING}{report.text}" if report.text else ""
        missing = self._find_libraries(report.missing)
        if report.state is ReadyState.UNABLE:
            reason = report.text or f"it lacks {describe_libraries(missing)}"
            return f"This node gets no tasks: {reason}"
        if report.missing:
            return f"This node lacks {describe_libraries(missing)}, which items need"
        had_event = previous is not None and bool(previous.text or previous.missing)
        return "This node is ready for the job's tasks" if had_event else ""

    def _find_libraries(self, modules: Collection[str]) -> list[Library]:
        """Return the job's libraries that provide any of `modules`."""
        libraries = self._draft.spec.libraries if self._draft.spec else ()
        return [library for library in libraries if library.module in modules]
