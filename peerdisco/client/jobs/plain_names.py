"""Error messages for a job that was given by its plain name, without the `@` suffix."""

from collections.abc import Sequence
from contextlib import suppress

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import Refused, Unavailable
from peerdisco_common.display import listed_name, moment, with_failures
from peerdisco_common.rest.jobs import JobSummary
from peerdisco_common.terminal import escape_text

NAMES_LISTED_MAX = 5


def ask_for_full_name(name: str, jobs: Sequence[JobSummary]) -> str:
    """Return an error message that asks for a job's full name, including its `@` suffix.

    The message lists the newest jobs that have the short name `name`.
    """
    heading = f"{len(jobs)} jobs are named {name!r}; pass the full name of one. The newest are:"
    if len(jobs) == 1:
        heading = f"a job is named {name!r}; pass its full name:"
    return _format_job_list(heading, jobs)


def explain_shorthand(cluster: Cluster, name: str) -> str:
    """Return an error message if `name` is `@` or `@?TEXT`, which only the CLI accepts.

    The message lists the matching jobs. The result is empty for other names, or if no job matches.
    """
    if name.startswith("@"):
        text = name[1:].removeprefix("?")
        with suppress(Refused, Unavailable):
            if matches := [job for job in cluster.jobs().jobs if text in job.name]:
                return _format_job_list(
                    "pass the full name of a job here. The newest are:", matches
                )
    return ""


def _format_job_list(heading: str, jobs: Sequence[JobSummary]) -> str:
    lines = [
        f"  {listed_name(job)}  {with_failures(job.state.value, job)}, "
        f"submitted {moment(job.submitted_at)} UTC by {job.owner}"
        for job in jobs[:NAMES_LISTED_MAX]
    ]
    return escape_text("\n".join([heading, *lines]))
