"""Settings of the storage: limits and timeouts. Times are seconds, sizes are bytes."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class StorageConfig:
    """Settings with defaults that fit a LAN.

    Attributes:
        call_timeout_s: Timeout of one small call.
        transfer_timeout_s: Timeout of a transfer without progress.
        operation_timeout_s: Timeout of one register operation, all retries included.
        hedge_s: How long to wait for a response before a second node is asked too.
        transfers_max: The maximum number of simultaneous blob transfers of each kind on a node:
            from other nodes, from clients, and to replicas.
        repair_interval_s: How often a node checks that its blobs have all their copies; one with
            millions of them does so less often.
        repair_concurrency: Copies that one node sends at a time for repair.
        repair_bytes_per_s: The bandwidth limit for repair traffic in each direction, while a node
            is neither serving clients nor running tasks.
        repair_busy_bytes_per_s: Replaces `repair_bytes_per_s` while the node serves clients or runs
            tasks. A blob that has only one copy left is exempt.
        retry_s: Pause before repair or handover retries what failed.
        scrub_period_s: The interval between scrubs. A scrub verifies the checksum of every stored
            copy.
        scrub_bytes_per_s: Maximum rate at which one node reads for a scrub.
        low_share: A node stops accepting blobs when its free space is below both this fraction of
            the file system and `low_bytes`.
        low_bytes: A node with at least this much free space always accepts blobs.
        read_only_share: A node rejects client uploads when its free space is below both this
            fraction of the file system and `read_only_bytes`.
        read_only_bytes: A node with at least this much free space always accepts client uploads.
        lease_s: How long the garbage collection keeps a blob after it was put. Pinning the blob
            renews the lease if less than half of it is left.
        trash_s: How long a blob stays readable after it was marked for deletion; an hour at most on
            a node that is low on space.
        quarantine_s: Minimum time for which a deleted tag, or an earlier version of a tag, can be
            restored; 0 turns restoring off.
        versions_bytes: The space that each tag's earlier versions may use, not counting replicas,
            unless `versions_factor` allows more. Above the limit, the oldest versions are deleted.
        versions_factor: A tag's earlier versions may use this multiple of the tag's size, or of the
            largest amount that one change removed from the tag.
        collection_interval_s: The interval between garbage collections. While a node is low on
            space, the interval is at most an hour.
        mark_timeout_s: The timeout for one node's part of the mark phase of garbage collection.
        tombstone_s: The interval between removals of the tombstones of purged jobs and permanently
            deleted tags. A tombstone lasts one to two intervals, so clients must not retry a
            request for longer than one interval.
        released_s: How long after a blob's lease expires a node remembers that the blob's owners
            have released the blob.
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
