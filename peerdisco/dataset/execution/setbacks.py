"""Decides whether a query whose job has failed runs again in another way.

A statement's task gives up if it lacks memory or slots, or cannot scan a large source. Any other
error also leads to the stages. DuckDB's optimizer may have evaluated an expression for a row that
the query excludes, and the stages report a real error with the step that has caused it.
"""

from __future__ import annotations

from contextlib import suppress
from typing import NamedTuple

from peerdisco.client.errors import JobError
from peerdisco.client.job import Job
from peerdisco.dataset.execution.facts import QueryFacts
from peerdisco.dataset.execution.text_inputs import find_text_inputs, may_be_caused_by_ranges
from peerdisco.dataset.execution.ways import SINGLE_TASK, SMALL_APPEND, STAGES, STATEMENT, Way
from peerdisco.dataset.plan.describing import FIRST_STAGE
from peerdisco.dataset.plan.stages import PhysicalPlan
from peerdisco.errors import PeerdiscoError
from peerdisco.spec.writing.written_output import is_folder
from peerdisco_common.terminal import escape_line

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


def diagnose(job: Job, plan: PhysicalPlan, raised: Exception, facts: QueryFacts) -> Setback | None:
    """Return how to continue after a job's error, or None if the user must receive that error."""
    # An error of the SQL is raised in place of the JobError.
    failure = raised if isinstance(raised, JobError) else raised.__cause__
    if not isinstance(failure, JobError) or failure.error is None:  # A killed job has no error.
        return None
    if plan.statement is None:
        has_ranges = find_text_inputs(plan, facts.options)
        if not (has_ranges and may_be_caused_by_ranges(job, plan, failure.error)):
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


def _purge(job: Job) -> None:
    with suppress(PeerdiscoError):  # A job that is left over only takes space.
        job.purge()
