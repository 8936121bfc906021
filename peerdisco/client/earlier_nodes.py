"""Fallbacks and error messages for features that nodes of earlier releases lack."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from msgspec.structs import replace

from peerdisco.client.errors import NotFound, Refused
from peerdisco_common.rest.jobs import JobPage, JobState, is_owner

_REMEDY = "upgrade it, or ask an upgraded node"
_UNKNOWN_ROUTE = ("page not found", "there is nothing at this address")


@contextmanager
def newer_release(feature: str) -> Iterator[None]:
    """Turn any 404 error in the block into a message that the node is too old for `feature`.

    Use it for routes with no other 404.
    """
    try:
        yield
    except NotFound:
        raise NotFound(
            404, f"this node runs an older release that has no {feature}: {_REMEDY}"
        ) from None


@contextmanager
def newer_route(feature: str) -> Iterator[None]:
    """Turn an "unknown route" error into a message that the node is too old for `feature`.

    Other 404 errors pass through unchanged.
    """
    try:
        yield
    except NotFound as error:
        if not error.message.endswith(_UNKNOWN_ROUTE):
            raise
        raise Refused(
            400, f"this node runs an older release that has no {feature}: {_REMEDY}"
        ) from None


def filter_job_page(page: JobPage, state: str, owner: str, name: str) -> JobPage:
    """Filter a page of jobs in the client if an older node has ignored the filters."""
    if not page.jobs or page.jobs[0].outcome is not None:
        return page
    states = set(state.split(",") if state else JobState)
    if {"failed", "killed"} <= states:
        states.add(JobState.DEAD)
    if JobState.DEAD not in states and states & {"failed", "killed"}:
        raise Refused(
            400,
            "this node runs an older release that cannot tell failed jobs from killed ones: use "
            f"the state dead, {_REMEDY}",
        )
    jobs = [
        job
        for job in page.jobs
        if job.state in states and is_owner(owner, job.owner) and name.lower() in job.name.lower()
    ]
    return replace(page, jobs=tuple(jobs))
