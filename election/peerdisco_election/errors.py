"""The errors of proposals, reads and recoveries, and what each of them left unchanged. Pure."""

from __future__ import annotations


class RaftError(Exception):
    """Base class of all errors that this package raises to its callers."""


class NotLeader(RaftError):
    """This node does not lead the group; `leader` does, as far as known. Nothing was proposed."""

    def __init__(self, leader: str | None) -> None:
        super().__init__(f"this node is not the leader; the leader is {leader or 'unknown'}")
        self.leader = leader


class Dropped(RaftError):
    """The proposal will never be committed: repeating it is safe."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason


class Unknown(RaftError):
    """The proposal was sent, and it is unknown whether it is or will be committed."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason


class CorruptLog(RaftError):
    """The stored data of a group is damaged. Nothing was changed."""

    def __init__(self, group: str, reason: str) -> None:
        super().__init__(f"group {group!r}: {reason}")
        self.group = group
