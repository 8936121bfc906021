"""The one exception to J6: the segments of a job that another may still resume. Pure."""

from __future__ import annotations

from peerdisco.messages import JobSpec
from peerdisco.node.coordination.state.log_events import JobEnded, JobPhase, JobSubmitted, LogEvent


class KeptSegments:
    """Which ended jobs may have segments, by their logs and not by what nodes decide."""

    def __init__(self) -> None:
        self._specs: dict[str, JobSpec] = {}
        self._until: dict[str, float] = {}
        self._purged: dict[str, None] = {}

    def applied(self, job: str, event: LogEvent) -> None:
        """Note a job's submission or its unsuccessful end from an event of its log."""
        if isinstance(event, JobSubmitted):
            self._specs[job] = event.spec
        elif isinstance(event, JobEnded) and event.phase is not JobPhase.READY:
            spec = self._specs.get(job)
            if spec is not None and spec.resumable_s:
                self._until.setdefault(job, event.at + spec.resumable_s)

    def purged(self, job: str) -> None:
        """Note that a job was purged, and so can no longer be resumed."""
        self._purged[job] = None

    def jobs(self, wall: float) -> set[str]:
        """The jobs that can be resumed at a wall time, and the ones that they have resumed."""
        found: set[str] = set()
        for job, until in self._until.items():
            name = job if wall < until and job not in self._purged else ""
            while name in self._specs and name not in found:
                found.add(name)
                reuse = self._specs[name].reuse
                name = reuse.resumes if reuse is not None else ""
        return found
