"""`Ports`: the other components that coordination uses, and the errors that they raise."""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from peerdisco.messages import JobSpec
from peerdisco.node.coordination.state.log_events import JobPhase
from peerdisco.node.joining.members import ClusterMembers
from peerdisco.node.output_cache.entries import EntryTags
from peerdisco.node.peers import Peers
from peerdisco.node.runner import Runner
from peerdisco.node.status.pauses import Pauses
from peerdisco.spec.remembered import MemoStore
from peerdisco_dht import Blobs, Registers, StorageError, Usage
from peerdisco_dht.versions.versioned_tags import VersionedTags
from peerdisco_election import Groups, RaftError

RAFT_ERRORS = (RaftError, OSError)
"""What a Raft group raises: it has another leader, or a proposal was dropped or timed out."""
STORAGE_ERRORS = (StorageError, OSError)
"""What registers, blobs and tags raise. A missing blob or tag is also a LookupError."""
RAFT_OR_STORAGE_ERRORS = (RaftError, StorageError, OSError)


@dataclass(frozen=True, slots=True)
class Ports:
    """Everything that coordination needs from other components; `node.py` passes it in.

    Attributes:
        me: The id of this node.
        wall_time: Seconds since the epoch, for display.
        read_spec: Reads the plain header of a job pack; raises ValueError for anything else.
        usable_bytes: How much more this node can store until its disk is low; -1 if unknown.
        memo_store: Opens the remembered results of a name, for a job of an owner.
        is_ephemeral: Whether this node only runs tasks.
        on_forgetting: Takes a function to call before the names of purged jobs become free. It
            must drop what is remembered of ended jobs by their names.
    """

    me: str
    rpc: Peers
    members: ClusterMembers
    groups: Groups
    registers: Registers
    blobs: Blobs
    tags: VersionedTags
    usage: Usage
    entries: EntryTags
    execution: Runner
    pauses: Pauses
    wall_time: Callable[[], float]
    rng: random.Random
    read_spec: Callable[[bytes], Awaitable[JobSpec]]
    usable_bytes: Callable[[], int]
    memo_store: Callable[[str, str], MemoStore]
    is_ephemeral: bool = False
    on_forgetting: Callable[[Callable[[], None]], None] = lambda _listener: None
    admit: Callable[[JobSpec], Awaitable[None]] | None = None
    """Prepares for a new job. Raises MissingSecret."""
    end_run: Callable[[str, JobPhase], Awaitable[None]] | None = None
    """Cleans up after a run, and does nothing for any other job; see `runs.py`."""
