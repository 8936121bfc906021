"""Jobs by their plain name: the `name` that a program gave, without the suffix from `@` on."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import Refused, Unavailable
from peerdisco_common.display import listed_name, moment, with_failures
from peerdisco_common.rest.jobs import JobSummary
from peerdisco_common.terminal import escape_text

NAMES_LISTED_MAX = 5


def ask_for_full_name(name: str, jobs: Sequence[JobSummary]) -> str:
    """Return an error message that lists the newest jobs with this plain name."""
    heading = f"{len(jobs)} jobs are named {name!r}; pass the full name of one. The newest are:"
    if len(jobs) == 1:
        heading = f"a job is named {name!r}; pass its full name:"
    return _listed(heading, jobs)


def instead_of_shorthand(cluster: Cluster, name: str) -> str:
    """Return an error message for `@` or `@?TEXT`, which only commands accept; else ''."""
    if name.startswith("@"):
        wanted = name[1:].removeprefix("?")
        with suppress(Refused, Unavailable):
            if found := [job for job in cluster.jobs().jobs if wanted in job.name]:
                return _listed("pass the full name of a job here. The newest are:", found)
    return ""


def _listed(heading: str, jobs: Sequence[JobSummary]) -> str:
    lines = [
        f"  {listed_name(job)}  {with_failures(job.state.value, job)}, "
        f"submitted {moment(job.submitted_at)} UTC by {job.owner}"
        for job in jobs[:NAMES_LISTED_MAX]
    ]
    return escape_text("\n".join([heading, *lines]))
