"""Errors of requests about jobs. Pure."""

from __future__ import annotations

from peerdisco.errors import PeerdiscoError, TimedOut


class NoSuchJob(PeerdiscoError):
    """No job of that name exists, or it was purged."""

    def __init__(self, name: str) -> None:
        super().__init__(f"unknown job {name!r}")
        self.name = name


class JobRefused(PeerdiscoError):
    """The job pack or the request cannot be accepted; nothing was changed."""


class NoNodeFits(JobRefused):
    """No node of the cluster has what the tasks of a stage ask for."""


class JobUnreachable(TimedOut):
    """No coordinator or storage responded in time. The request may still take effect."""


class JobLost(JobRefused, JobUnreachable):
    """Most voters of the job are lost, so waiting does not help; the message says what does."""


class JobOver(Exception):
    """The job has ended and its group is dissolved: see the archive."""
