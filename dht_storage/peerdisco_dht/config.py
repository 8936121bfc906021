"""Settings of the storage: limits and timeouts. Times are seconds, sizes are bytes."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class StorageConfig:
    """Settings with defaults that fit a LAN.

    Attributes:
        call_timeout_s: Timeout of one small call.
        transfer_timeout_s: Timeout of a transfer without progress.
        operation_timeout_s: Timeout of one register operation, all retries included.
        hedge_s: How long to wait for a response before a second node is asked too.
        transfers_max: Streams that one node receives from others, writes for clients, and sends for
            puts, at a time.
        repair_interval_s: How often a node checks that its blobs have all their copies; one with
            millions of them does so less often.
        repair_concurrency: Copies that one node sends at a time for repair.
        repair_bytes_per_s: Limit of what one node sends for repair, and of what it receives, while
            no client puts or reads blobs through it and no task runs there.
        repair_busy_bytes_per_s: Replaces `repair_bytes_per_s` while the node serves clients or runs
            tasks. A blob that has only one copy left is exempt.
        retry_s: Pause before repair or handover retries what failed.
        scrub_period_s: Time between the beginnings of two scrubs, which read every copy again.
        scrub_bytes_per_s: Maximum rate at which one node reads for a scrub.
        low_share: A node with less free space than this share of its file system accepts no new
            copies of blobs, unless it has `low_bytes`.
        low_bytes: A node with this much free space accepts new copies of blobs, whatever
            `low_share` is.
        read_only_share: Clients cannot put blobs through a node with less free space than this
            share of its file system, unless it has `read_only_bytes`.
        read_only_bytes: A node with this much free space accepts puts, whatever `read_only_share`
            is.
        lease_s: How long the garbage collection keeps a blob after it was put or pinned.
        trash_s: How long a blob stays readable after it was marked for deletion; an hour at most on
            a node that is low on space.
        quarantine_s: Minimum time for which a deleted tag, or an earlier version of a tag, can be
            restored; 0 turns restoring off.
        versions_bytes: Space that the replaced versions of each tag may use, without copies,
            unless `versions_factor` allows more. Beyond it the oldest are released.
        versions_factor: The replaced versions of a tag may use this multiple of its size, or of
            the most that one change has removed from it.
        collection_interval_s: Time between the beginnings of two garbage collections; an hour at
            most while a node is low on space.
        mark_timeout_s: Timeout of a node that reads the registers of some partitions.
        tombstone_s: Time between two rounds that forget purged jobs and tags whose quarantine is
            over; each stays for one to two of them. A client must not repeat a request for longer.
        released_s: How long after its lease a node remembers that a blob's owners have released it.
    """

    call_timeout_s: float = 2.0
    transfer_timeout_s: float = 15.0
    operation_timeout_s: float = 8.0
    hedge_s: float = 0.05
    transfers_max: int = 16
    repair_interval_s: float = 600.0
    repair_concurrency: int = 4
    repair_bytes_per_s: int = 1 << 30
    repair_busy_bytes_per_s: int = 32 << 20
    retry_s: float = 1.0
    scrub_period_s: float = 14 * 86400.0
    scrub_bytes_per_s: int = 32 << 20
    low_share: float = 0.1
    low_bytes: int = 5 << 30
    read_only_share: float = 0.02
    read_only_bytes: int = 1 << 30
    lease_s: float = 86400.0
    trash_s: float = 86400.0
    quarantine_s: float = 7 * 86400.0
    collection_interval_s: float = 86400.0
    mark_timeout_s: float = 600.0
    tombstone_s: float = 86400.0
    released_s: float = 30 * 86400.0
    versions_bytes: int = 10 << 30
    versions_factor: float = 3.0

    def __post_init__(self) -> None:
        for name in (
            "transfers_max",
            "repair_concurrency",
            "repair_bytes_per_s",
            "repair_busy_bytes_per_s",
            "scrub_bytes_per_s",
        ):
            if getattr(self, name) < 1:
                raise ValueError(f"invalid {name}: it must be at least 1")
        if self.tombstone_s <= 0:
            raise ValueError("invalid tombstone_s: it must be more than 0")
