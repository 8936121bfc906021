"""Tracks the intermediate outputs that failed or killed jobs may keep for resuming.

Pure: it does no I/O and reads no clock.

This is the only exception to the rule that a finished job leaves no files (J6).
"""

from peerdisco.messages import JobSpec
from peerdisco.node.coordination.state.log_events import JobEnded, JobPhase, JobSubmitted, LogEvent


class KeptSegments:
    """Determines which ended jobs may still have intermediate outputs on disk.

    This is derived from the jobs' logs.
    """

    def __init__(self) -> None:
        self._specs: dict[str, JobSpec] = {}
        self._until: dict[str, float] = {}
        self._purged: dict[str, None] = {}

    def applied(self, job: str, event: LogEvent) -> None:
        """Process an event of a job's log, to track whether the job can be resumed.

        Only a submission and an unsuccessful end matter.
        """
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
        """Return the jobs that may still keep their outputs at the wall-clock time `wall`.

        These are the jobs that can be resumed, and the earlier jobs that they have resumed.
        """
        resumable: set[str] = set()
        for job, until in self._until.items():
            name = job if wall < until and job not in self._purged else ""
            while name in self._specs and name not in resumable:
                resumable.add(name)
                reuse = self._specs[name].reuse
                name = reuse.resumes if reuse is not None else ""
        return resumable
