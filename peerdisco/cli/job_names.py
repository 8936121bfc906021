"""Resolves the job names of the command line, such as `@` and `@?TEXT`."""

from contextlib import suppress
from typing import TYPE_CHECKING

import click

if TYPE_CHECKING:
    from peerdisco.client.cluster import Cluster


def resolve_job(cluster: Cluster, name: str, *, only_reads: bool = True) -> str:
    """Return a job's full name. `@` is the newest job, and `@?TEXT` the newest containing TEXT.

    A name without `@` is resolved only if the command `only_reads`, and exactly one job matches.
    """
    check_named(name)
    if "@" not in name:
        return _by_plain_name(cluster, name, only_reads=only_reads)
    if not name.startswith("@"):
        return name
    if name == "@?":  # `job purge "@?$UNSET"` must not purge the newest job
        raise click.UsageError(
            "add a part of the job's name, as in @?TEXT; @ alone is the newest job"
        )
    wanted = name.removeprefix("@").removeprefix("?")
    from peerdisco.client.errors import NotFound, Unavailable

    for page in cluster.job_pages():
        if page.incomplete:
            raise Unavailable(
                f"not all nodes respond, so {name} may not be the job you mean; use its "
                "full name, or try again"
            )
        for summary in page.jobs:
            if wanted in summary.name:
                return summary.name
    raise NotFound(404, f"no job name contains {wanted!r}" if wanted else "no jobs")


def check_named(*names: str) -> None:
    """Raise UsageError if a job's name is empty."""
    if not all(names):  # as when a shell variable is unset
        raise click.UsageError("the name of a job is empty; `peerdisco job list` has the names")


def _by_plain_name(cluster: Cluster, name: str, *, only_reads: bool) -> str:
    """Resolve a job name that lacks its `@` suffix to the full name.

    This is allowed only if exactly one job has that name, and the command changes nothing.
    """
    from peerdisco.client.errors import NotFound, Refused, Unavailable
    from peerdisco.client.jobs.plain_names import ask_for_full_name

    pages = []
    with suppress(Refused, Unavailable):  # the command's own request says what is wrong
        pages = list(cluster.job_pages(f"{name}@"))
    if not (jobs := [summary for page in pages for summary in page.jobs]):
        return name
    with suppress(NotFound):
        return cluster.job(name).name  # a job pack may give its job a name without `@`
    if only_reads and len(jobs) == 1 and not any(page.incomplete for page in pages):
        return jobs[0].name
    raise NotFound(404, f"unknown job {name!r}, but {ask_for_full_name(name, jobs)}")
