"""`RaftConfig`: the timeouts and size limits of Raft.

Times are in seconds, and sizes in bytes. The defaults suit machines on one network. These settings
never affect safety, so the members of a group may have different values. However, a follower cannot
catch up from a snapshot that exceeds its own `snapshot_bytes_max`.

This module is pure.
"""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class RaftConfig:
    """The timeouts (in seconds) and size limits (in bytes) of a node's Raft groups.

    Attributes:
        election_timeout: How long a leader may be silent; an election begins after at most twice
            this (Raft paper, section 5.2), or much sooner after a failure hint (a sign such as a
            refused connection).
        heartbeat_interval: Interval of the heartbeats between two nodes, and of reminders to a
            follower that has not caught up.
        evidence_delay_min: Shortest wait between a failure hint about the leader and an election.
        evidence_delay_max: Longest wait between a failure hint and an election; also how long a
            hint outweighs a late heartbeat.
        resend_interval: Wait before a candidate repeats its requests to voters that did not
            respond; it doubles, up to an election timeout.
        first_entry_delay: How long the first leader of a new group waits for a command before it
            writes an empty entry instead; 0 for not at all.
        notice_delay: How long a commit notification may wait in order to be sent together with new
            entries. 0 disables the wait.
        append_bytes_max: Maximum size of the entries in one Append; a single larger entry is sent
            alone.
        append_entries_max: Maximum number of entries in one Append.
        inflight_appends_max: Maximum number of unacknowledged Appends to one follower.
        inflight_bytes_max: Maximum size of the unacknowledged Appends to one follower.
        command_bytes_max: Maximum size of one command.
        uncommitted_bytes_max: A leader refuses proposals beyond this backlog.
        proposals_max: Maximum number of proposals of one group that wait to be processed.
        reads_max: Maximum number of reads of one group that wait for a quorum.
        apply_bytes_max: Maximum size of the entries that the state machine applies in one step.
        snapshot_entries: A snapshot is taken after this many applied entries, provided that the
            entries are at least as large as the previous snapshot.
        trailing_entries: Entries kept before a snapshot, for followers that lag slightly.
        snapshot_step_bytes: How much of a snapshot is made in one iteration of the event loop.
        snapshot_chunk_bytes: Size of one piece of a snapshot on the wire.
        snapshot_bytes_max: A larger snapshot is neither taken nor accepted.
        frame_bytes_max: The approximate maximum size of a frame, which is a batch of messages to
            one node.
        inbox_frames_max: Maximum number of received frames that wait to be processed; more are
            dropped and counted.
        pre_vote: Ask the voters before starting an election. Off in tests only.
        check_quorum: A leader that hears no quorum steps down. Off in tests only.
    """

    election_timeout: float = 1.0
    heartbeat_interval: float = 0.4
    evidence_delay_min: float = 0.01
    evidence_delay_max: float = 0.1
    resend_interval: float = 0.1
    first_entry_delay: float = 0.15
    notice_delay: float = 0.05
    append_bytes_max: int = 1 << 20
    append_entries_max: int = 4096
    inflight_appends_max: int = 64
    inflight_bytes_max: int = 8 << 20
    command_bytes_max: int = 32 << 20
    uncommitted_bytes_max: int = 64 << 20
    proposals_max: int = 8192
    reads_max: int = 8192
    apply_bytes_max: int = 4 << 20
    snapshot_entries: int = 2000
    trailing_entries: int = 500
    snapshot_step_bytes: int = 64 << 10
    snapshot_chunk_bytes: int = 512 << 10
    snapshot_bytes_max: int = 256 << 20
    frame_bytes_max: int = 1 << 20
    inbox_frames_max: int = 4096
    pre_vote: bool = True
    check_quorum: bool = True
