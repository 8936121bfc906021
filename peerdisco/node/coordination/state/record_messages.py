"""Defines the job record, a replicated entry that maps a job's name to its Raft voters.

Pure: it does no I/O and reads no clock.
"""

import enum

from peerdisco_common.codec import Message


class RecordState(enum.StrEnum):
    """Says whether a job's state is in its Raft group, in the archive, or deleted."""

    ACTIVE = "active"
    DONE = "done"
    PURGED = "purged"


class Keeper(Message, frozen=True, array_like=True):
    """A tag that protects an ended job's intermediate outputs from deletion.

    The protection lasts until the time `until`.
    """

    tag: str
    until: float


class JobRecord(Message, frozen=True, array_like=True):
    """The replicated entry `job/<name>`, which maps a job's name to its Raft group.

    It is created once, when the job is submitted.

    Attributes:
        voters: The members of the job's Raft group, starting with its first leader.
        digest: The SHA-256 of the serialized job. It distinguishes a retried submission from a
            different job with the same name.
        left_out: Former voters. Only these nodes can have deleted their copy of the group.
        wire: The job's protocol version, which all its voters support.
        owner: The user who submitted the job. Listings use this when the voters are down.
        submitted: The wall time of the submission, or 0 if an earlier release created the record.
        keepers: The tags that keep the job's intermediate outputs after it ends
            (`finished_work.py`).
        needed_by_run: The run (whole-program job) that submitted this job and would reattach to it
            after a restart, if any.
        is_purge_due: True if the job should be purged when `needed_by_run` ends.
    """

    state: RecordState
    voters: tuple[str, ...]
    digest: bytes
    left_out: tuple[str, ...] = ()
    wire: int = 1
    owner: str = ""
    submitted: float = 0.0
    keepers: tuple[Keeper, ...] = ()
    needed_by_run: str = ""
    is_purge_due: bool = False
