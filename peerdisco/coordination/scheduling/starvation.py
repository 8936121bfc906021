"""`Starvation`: warns of a job that gets no slot, with what its nodes say holds them. Pure.

The wait is not in the log, so a new coordinator counts anew. Part of `core.py`.
"""

from __future__ import annotations

from collections.abc import Callable, Collection

from peerdisco.coordination.state.messages import Heartbeat
from peerdisco.coordination.state.state import JobState
from peerdisco.messages import NO_SLOT
from peerdisco.spec.wire_versions import Feature, supports

STARVED_S = 60.0
RUN_STARVED_S = 3.0
"""A run normally starts at once, so its wait is explained sooner."""
NODES_SHOWN_MAX = 3


class Starvation:
    """Measures how long one job has had tasks to run and no attempt."""

    def __init__(self, draft: JobState, name_of: Callable[[str], str]) -> None:
        self._draft = draft
        self._name_of = name_of
        self._holders: dict[str, str] = {}
        self._since: float | None = None
        self._warnings: tuple[str, ...] = ()
        """The text stays the same while the job waits, since each change is an event."""

    def heard(self, node: str, heartbeat: Heartbeat) -> None:
        self._holders[node] = heartbeat.holders

    def warnings(self, able: Collection[str], now: float) -> tuple[str, ...]:
        """Return the warning while it is due. Call this in every turn."""
        draft = self._draft
        starved_s = RUN_STARVED_S if draft.spec and draft.spec.run else STARVED_S
        if draft.attempts or not any(len(idle) > len(idle.pausing) for idle in draft.idle):
            self._since, self._warnings = None, ()
        elif self._since is None:
            self._since = now
        elif now >= self._since + starved_s and supports(draft.wire, Feature.HOLDERS):
            self._warnings = self._warnings or self._describe(able)
        return self._warnings

    def _describe(self, able: Collection[str]) -> tuple[str, ...]:
        full = [(node, text) for node, text in self._holders.items() if text and node in able]
        if not full:
            return ()
        parts = [f"on {self._name_of(node)} by {text}" for node, text in full[:NODES_SHOWN_MAX]]
        if len(full) > len(parts):
            parts.append(f"and on {len(full) - len(parts)} more")
        spec = self._draft.spec
        assert spec is not None
        if spec.run is not None:
            warning = (
                "the run waits, because each node has reached `coordination.runs_max` or lacks "
                f"free memory or GPUs. These are held {'; '.join(parts)}"
            )
            return (warning,)
        advice = "Wait for these jobs, kill one, or add a node"
        if spec.parent_run:
            advice += (
                ". Runs keep their memory and GPUs while they wait for their jobs, so several "
                "runs that reserve too much can block each other"
            )
        if spec.options.is_nested:
            advice = (
                "A task that waits for it lends it only its own slots, and keeps its GPUs. If this "
                "job needs more than is left, the wait cannot end: give the outer job as many "
                "cpus and no gpus, or limit it with max_cores"
            )
        return (f"the job {NO_SLOT}. Slots are held {'; '.join(parts)}. {advice}",)
