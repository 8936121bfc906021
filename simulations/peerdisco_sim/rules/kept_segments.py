"""Tracks the segments that finished jobs may keep so that they can be resumed. Pure.

This is the only exception to the rule that a finished job leaves no files (J6).
"""

from __future__ import annotations

from peerdisco.messages import JobSpec
from peerdisco.node.coordination.state.log_events import JobEnded, JobPhase, JobSubmitted, LogEvent


class KeptSegments:
    """Derives from the jobs' logs which finished jobs may still have segments on disk."""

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
        """Return the jobs that are resumable at the time `wall`, and the jobs that they resumed."""
        resumable: set[str] = set()
        for job, until in self._until.items():
            name = job if wall < until and job not in self._purged else ""
            while name in self._specs and name not in resumable:
                resumable.add(name)
                reuse = self._specs[name].reuse
                name = reuse.resumes if reuse is not None else ""
        return resumable
