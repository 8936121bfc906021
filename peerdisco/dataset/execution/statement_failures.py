"""What the client does when the job of a statement fails: the query runs again by stages.

The task gives up if it lacks memory or slots, or cannot scan a large source. Any other error also
leads to the stages. DuckDB's optimizer may have evaluated an expression for a row that the query
excludes, and the stages report a real error with the step that has caused it.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress

from peerdisco.client.errors import JobError
from peerdisco.client.job import Job
from peerdisco.client.jobs.progress import write_warnings
from peerdisco.dataset.plan.describing import FIRST_STAGE
from peerdisco.errors import PeerdiscoError
from peerdisco.spec.reports.statements import GIVES_UP
from peerdisco_common.terminal import escape_line

WARNING = (
    "peerdisco: the query runs by stages instead of as one statement, because {reason:.1000}. "
    "single_task=False skips the statement."
)


def is_failed_statement(failure: JobError) -> bool:
    """Return True if a statement's own task has failed, and not a kill or the commit of a write."""
    return failure.error is not None and failure.error.stage == FIRST_STAGE


def has_given_up(failure: JobError) -> bool:
    """Return True if a statement has failed because it lacked resources."""
    return GIVES_UP in failure.message


@contextmanager
def giving_way_to_stages(job: Job, failure: JobError) -> Iterator[None]:
    """Purge a statement's failed job, and tell the user why the `with` block runs the stages.

    The job has no results, and running it again would only fail again.
    """
    with suppress(PeerdiscoError):  # A job that is left over only takes space.
        job.purge()
    if has_given_up(failure):
        reason = failure.message.partition(GIVES_UP)[2]
        write_warnings([WARNING.format(reason=escape_line(reason))])
    yield
    if not has_given_up(failure):  # If the stages fail too, their error says everything.
        cause = escape_line(failure.message.rpartition(".NeedsStages: ")[2])
        write_warnings([WARNING.format(reason=f"it has failed: {cause}")])
