"""Decides whether a query whose job has failed runs again in another way.

A statement's task gives up if it lacks memory or slots, or cannot scan a large source. Any other
error also leads to the stages. DuckDB's optimizer may have evaluated an expression for a row that
the query excludes, and the stages report a real error with the step that has caused it.

A job that reads local files in place gives way to one that reads uploaded copies.
"""

from contextlib import suppress
from typing import NamedTuple

from peerdisco.client.errors import JobError
from peerdisco.client.job import Job
from peerdisco.client.local_files.in_place import has_changed
from peerdisco.dataset.execution.facts import QueryFacts
from peerdisco.dataset.execution.text_inputs import find_text_inputs, may_be_caused_by_ranges
from peerdisco.dataset.execution.ways import (
    IN_PLACE,
    SINGLE_TASK,
    SMALL_APPEND,
    STAGES,
    STATEMENT,
    Choice,
    Way,
)
from peerdisco.dataset.plan.stages.describing import FIRST_STAGE
from peerdisco.errors import PeerdiscoError
from peerdisco.spec.messages.task_messages import ErrorKind
from peerdisco.spec.writing.written_output import is_folder
from peerdisco_common.rest.jobs import ErrorView
from peerdisco_common.terminal import escape_line
from peerdisco_common.urls import FILE_VERSION

STAGES_WARNING = (
    "peerdisco: the query runs by stages instead of as one statement, because {reason:.1000}. "
    "single_task=False skips the statement."
)
WHOLE_FILES_WARNING = (
    "peerdisco: job {job} has failed while it read a text file in byte ranges, which may be the "
    "cause. The query runs again with one task for each file, as with split_size=0. The error "
    "was: {error:.1000}"
)


class Setback(NamedTuple):
    """A failure that another way to run the query may avoid.

    Attributes:
        ways: The ways that must not be tried again.
        warning: What the user learns at once.
        later_warning: What the user learns if the query succeeds. Otherwise, its error says it all.
    """

    ways: tuple[Way, ...]
    warning: str = ""
    later_warning: str = ""


def diagnose(job: Job, choice: Choice, raised: Exception, facts: QueryFacts) -> Setback | None:
    """Return how to continue after a job's error, or None if the user must receive that error."""
    # An error of the SQL is raised in place of the JobError.
    failure = raised if isinstance(raised, JobError) else raised.__cause__
    if not isinstance(failure, JobError) or failure.error is None:  # A killed job has no error.
        return None
    plan = choice.plan
    has_ranges = find_text_inputs(plan, facts.options)
    suspects_ranges = bool(has_ranges) and may_be_caused_by_ranges(job, plan, failure.error)
    if choice.allows(IN_PLACE) and _may_need_upload(job, failure.error, suspects_ranges):
        _purge(job)
        return Setback((IN_PLACE,))
    if plan.statement is None:
        if not suspects_ranges:
            return None
        if is_folder(facts.target):  # An append would keep the uncommitted parts of the failed job.
            _purge(job)
        return Setback((STAGES,), WHOLE_FILES_WARNING.format(job=job.name, error=failure.message))
    if failure.error.stage != FIRST_STAGE:  # The commit of a write has failed.
        return None
    _purge(job)  # The job has no results, and running it again would only fail again.
    if shortage := failure.error.shortage:  # A single task of any kind would lack the same.
        warning = STAGES_WARNING.format(reason=escape_line(shortage))
        return Setback((STATEMENT, SMALL_APPEND, SINGLE_TASK), warning)
    reason = f"it has failed: {escape_line(failure.message)}"
    return Setback((STATEMENT,), later_warning=STAGES_WARNING.format(reason=reason))


def _may_need_upload(job: Job, error: ErrorView, suspects_ranges: bool) -> bool:
    """Return True if a job has read files in place, and may have failed because of that."""
    from peerdisco.client.jobs.resumed_job import ended_job_spec  # Few actions need it.

    inputs = ended_job_spec(job.cluster, job.name).inputs
    urls = [url for replicas in inputs for url in replicas if FILE_VERSION in url]
    is_unreadable = error.kind == ErrorKind.INPUT
    return bool(urls) and (suspects_ranges or is_unreadable or any(map(has_changed, urls)))


def _purge(job: Job) -> None:
    with suppress(PeerdiscoError):  # A job that is left over only takes space.
        job.purge()
