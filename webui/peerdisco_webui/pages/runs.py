"""Loads the output and the jobs of a run (a whole program that the cluster runs) for its page."""

import asyncio
from contextlib import suppress
from typing import NamedTuple

from peerdisco_common.background import each
from peerdisco_common.rest.errors import ApiError
from peerdisco_common.rest.jobs import JobView
from peerdisco_common.rest.runs import PurgedJob, RunView
from peerdisco_webui.ports import Views

JOBS_SHOWN_MAX = 50
OUTPUT_CHARACTERS_MAX = 16_000
OUTPUT_BYTES_MAX = 4 * OUTPUT_CHARACTERS_MAX + 4
"""Enough for one more character than is shown, which reveals that the output is longer."""
TIMEOUT_S = 3.0
BAR_WIDTH = 1000
BAR_WIDTH_MIN = 4


class RunReport(NamedTuple):
    """The data for a run's page: its details, its latest output, and the status of its newest jobs.

    A job's status is None if it could not be loaded. `is_cut` tells whether earlier output exists.
    """

    details: RunView
    output: str
    jobs: dict[str, JobView | PurgedJob | None]
    is_cut: bool

    @staticmethod
    def place_bar(run: JobView, job: JobView | PurgedJob, now: float) -> tuple[int, int]:
        """Return the start and the width of a job's bar, on a timeline that spans its run."""
        duration = max((run.finished_at or now) - run.submitted_at, 1e-3)

        def compute_x(timestamp: float) -> int:
            return round(BAR_WIDTH * min(max((timestamp - run.submitted_at) / duration, 0), 1))

        start = min(compute_x(job.submitted_at), BAR_WIDTH - BAR_WIDTH_MIN)
        return start, max(compute_x(job.finished_at or now) - start, BAR_WIDTH_MIN)


async def load_run(views: Views, name: str) -> RunReport | None:
    """Return as much of a run's report as can be read in time."""
    report = None
    jobs: dict[str, JobView | PurgedJob | None] = {}

    async def load_job(job: str) -> None:
        with suppress(ApiError, OSError):
            jobs[job] = await views.jobs.status(job)

    with suppress(ApiError, OSError):
        async with asyncio.timeout(TIMEOUT_S):
            details = await views.runs.details(name)
            tail = await views.runs.output_tail(name, OUTPUT_BYTES_MAX)
            jobs.update(dict.fromkeys(reversed(details.jobs[-JOBS_SHOWN_MAX:])))
            report = RunReport(
                details, tail[-OUTPUT_CHARACTERS_MAX:], jobs, len(tail) > OUTPUT_CHARACTERS_MAX
            )
            jobs.update({job.name: job for job in details.purged_jobs if job.name in jobs})
            await each([name for name, job in jobs.items() if job is None], load_job)
    return report
