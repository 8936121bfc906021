"""The errors that requests about jobs can raise. This module is pure."""

from peerdisco.errors import PeerdiscoError, TimedOut


class NoSuchJob(PeerdiscoError):
    """No job of that name exists, or it was purged."""

    def __init__(self, name: str, reason: str = "") -> None:
        super().__init__(f"unknown job {name!r}" + (f": {reason}" if reason else ""))
        self.name = name


class JobRefused(PeerdiscoError):
    """The submitted job or the request cannot be accepted. Nothing was changed."""


class NoNodeFits(JobRefused):
    """No node in the cluster has the resources that the job's tasks require."""


class JobUnreachable(TimedOut):
    """No coordinator or storage responded in time. The request may still take effect."""


class JobLost(JobRefused, JobUnreachable):
    """Most of the job's voters are lost, so retrying is futile. The message lists remedies."""


class JobOver(Exception):
    """The job has ended and its Raft group no longer exists. The caller should read the archive."""
