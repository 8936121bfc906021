"""The errors of Raft operations, which tell the caller whether a retry is safe.

This module is pure.
"""


class RaftError(Exception):
    """Base class of all errors that this package raises to its callers."""


class NotLeader(RaftError):
    """Raised when a node that is not the leader receives a request. The request had no effect.

    `leader` is the ID of the node to try instead, or None if it is unknown.
    """

    def __init__(self, leader: str | None) -> None:
        super().__init__(f"this node is not the leader; the leader is {leader or 'unknown'}")
        self.leader = leader


class Dropped(RaftError):
    """Raised when a request was refused or will never be committed. It is safe to retry."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason


class Unknown(RaftError):
    """Raised when the outcome of a request is unknown, for example after a timeout.

    A proposal may still be committed, so retry it only if the state machine detects duplicates.
    """

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason


class CorruptLog(RaftError):
    """Raised when a Raft group's data on disk is damaged. The data is left as it is."""

    def __init__(self, group: str, reason: str) -> None:
        super().__init__(f"group {group!r}: {reason}")
        self.group = group
