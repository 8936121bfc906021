"""`Ports`: the node components that job coordination uses, and the errors that they raise."""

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
from peerdisco.spec.calls.remembered import MemoStore
from peerdisco_dht import Blobs, Registers, StorageError, Usage
from peerdisco_dht.versions.versioned_tags import VersionedTags
from peerdisco_election import Groups, RaftError

RAFT_ERRORS = (RaftError, OSError)
"""The errors of a Raft group: another node leads, or a proposal was dropped or timed out."""
STORAGE_ERRORS = (StorageError, OSError)
"""The errors of registers, blobs and tags. A missing blob or tag is also a LookupError."""
RAFT_OR_STORAGE_ERRORS = (RaftError, StorageError, OSError)


@dataclass(frozen=True, slots=True)
class Ports:
    """The services and functions that job coordination needs from the node (see `assembly.py`).

    Attributes:
        me: The id of this node.
        wall_time: Returns the current time in seconds since the epoch.
        read_spec: Reads the specification from the header of a serialized job. Raises ValueError if
            the data is invalid.
        usable_bytes: Returns how much more this node can store before its disk is low, or -1.
        memo_store: Opens the store of memoized results with a given name, for a given job owner.
        is_ephemeral: True if this node only runs tasks, and is never a voter.
        on_forgetting: Registers a callback that runs before the names of purged jobs can be reused.
            The callback must drop anything that is cached under the names of ended jobs.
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
    """A hook that runs before a new job is accepted. Raises MissingSecret."""
    end_run: Callable[[str, JobPhase], Awaitable[None]] | None = None
    """Cleans up after a run has ended, and does nothing for other jobs. See `cleanup/runs.py`."""
    is_recovering: Callable[[], bool] = bool
    """Returns True while `peerdisco recover` may be about to continue the jobs that seem lost."""
