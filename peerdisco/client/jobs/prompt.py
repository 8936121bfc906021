"""The progress display of a dataset action at an interactive prompt or in a notebook."""

import sys
import time
from contextlib import suppress

from peerdisco.client.cluster import Cluster
from peerdisco.client.items.echo import Echo
from peerdisco.client.jobs.left_running import STATUS_TIMEOUT_S
from peerdisco.client.jobs.progress import (
    Display,
    Show,
    is_at_prompt,
    new_display,
    printed_in,
)
from peerdisco.errors import PeerdiscoError
from peerdisco_common.display import listed_name
from peerdisco_common.rest.jobs import JobView, Said
from peerdisco_common.terminal import escape_line

BRIEF_S = 1.0
"""If a job succeeds within this time, its progress is erased so that only the result remains."""
QUEUED_S = 2.0
"""How long a job may wait for a slot before the user is told which jobs occupy the slots."""
OTHER_JOBS_MAX = 10
"""The maximum number of other active jobs to query when looking for those that occupy slots."""


class PromptDisplay(Display):
    """Shows a job's progress, the lines that its tasks print, and the jobs that it waits for."""

    poll_s = QUEUED_S / 2

    def __init__(self, cluster: Cluster, job: str, progress: Display) -> None:
        self._cluster = cluster
        self._progress = progress
        self._echo = Echo(job, None, "the job's page lists the latest lines")
        self._last_event = 0
        self._started_at = time.monotonic()
        self._active_at = self._started_at
        self._has_explained_wait = False
        self._is_brief = False

    def update(self, job: JobView) -> None:
        self._progress.update(job)
        has_succeeded = job.state.value == "ready"
        self._is_brief = has_succeeded and time.monotonic() - self._started_at < BRIEF_S
        with suppress(PeerdiscoError):  # The job goes on even if these details are unavailable.
            self._show_printed_lines(job)
            self._explain_wait(job)

    def stop(self, *, erase: bool = False) -> None:
        if self._is_brief:
            self._progress.erase()
        self._progress.stop(erase=erase)

    def _show_printed_lines(self, job: JobView) -> None:
        events = self._cluster.events(job.name, after=self._last_event)
        if not events:
            return
        has_gap = events[-1].number - self._last_event > len(events)
        self._last_event = events[-1].number
        printed = [event for event in events if printed_in(event) is not None]
        lines = [Said(number=event.number, text=event.text) for event in printed]
        self._echo.show_events(lines, lacks_lines=has_gap)

    def _explain_wait(self, job: JobView) -> None:
        is_queued = any(stage.waiting for stage in job.stages) and not job.attempts
        if not is_queued or job.preparing or job.state.is_final:
            self._active_at = time.monotonic()
        if self._has_explained_wait or time.monotonic() - self._active_at < QUEUED_S:
            return
        self._active_at = time.monotonic()
        active = self._cluster.jobs(state="active", limit=OTHER_JOBS_MAX).jobs
        statuses = (self._cluster.job(other.name, patience_s=STATUS_TIMEOUT_S) for other in active)
        # A run has an attempt, but occupies no slot.
        holders = [other for other in statuses if other.attempts and not other.program]
        if not holders or any(holder.name == job.name for holder in holders):
            return
        self._has_explained_wait = True
        names = ", ".join(f"{listed_name(holder)} of {holder.owner}" for holder in holders)
        sys.stderr.write(
            f"peerdisco: job {job.name} is waiting for a slot. The slots are used by "
            f'{escape_line(names)}. To stop a job, call peerdisco.Job("NAME").kill().\n'
        )
        sys.stderr.flush()


def choose_display(show: Show, cluster: Cluster, job: str) -> Show:
    """Choose the progress display for a job that the user waits for at an interactive prompt.

    Outside a prompt or notebook, `show` is returned unchanged.
    """
    progress = new_display(show, cluster, default=True) if is_at_prompt() else None
    return show if progress is None else PromptDisplay(cluster, job, progress)
