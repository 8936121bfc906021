"""Defines which of peerdisco's settings random schedules vary, and within which ranges.

Every number in a component's configuration can be overridden (`with_overrides`). The table here
lists the settings that must never affect safety, each with the range in which the cluster must
still make progress. A seed overrides some of them, and prefers the ends of a range, which reach
rare branches. All nodes of a cluster receive the same values. Schedules store them under `knobs`,
the term that FoundationDB uses for its similar "buggify" technique.
"""

import math
from collections.abc import Mapping
from dataclasses import dataclass

from peerdisco.machine import SettingLookup
from peerdisco.messages import WIRE
from peerdisco.spec.wire_versions import OLDEST_WIRE
from peerdisco_sim.run.schedule import Value
from peerdisco_sim.streams import Stream

_AT_AN_END = 0.5


@dataclass(frozen=True, slots=True)
class Range:
    """The bounds of a setting: floats for seconds and fractions, and otherwise integers."""

    least: float
    most: float

    def draw(self, draws: Stream) -> float | int:
        """Return a random value: either one of the bounds, or log-uniform between them."""
        if draws.random() < _AT_AN_END:
            return draws.choice((self.least, self.most))
        assert self.least > 0
        value = math.exp(draws.uniform(math.log(self.least), math.log(self.most)))
        return round(value) if isinstance(self.least, int) else round(value, 4)


RANGES: Mapping[str, Range] = {
    "gossip.indirect_probes": Range(1, 5),
    "gossip.suspicion_mult": Range(3.0, 8.0),
    "gossip.gossip_fanout": Range(1, 6),
    "gossip.retransmit_mult": Range(2, 5),
    "gossip.metadata_share": Range(0.1, 0.8),
    "gossip.queue_bytes_max": Range(4096, 512 * 1024),
    "gossip.push_pull_interval_s": Range(2.0, 15.0),
    "raft.election_timeout": Range(0.6, 2.0),
    "raft.heartbeat_interval": Range(0.1, 0.45),
    "raft.evidence_delay_max": Range(0.02, 0.5),
    "raft.append_bytes_max": Range(512, 1 << 20),
    "raft.append_entries_max": Range(1, 4096),
    "raft.inflight_appends_max": Range(1, 64),
    "raft.apply_bytes_max": Range(1024, 4 << 20),
    "raft.snapshot_entries": Range(5, 2000),
    "raft.trailing_entries": Range(1, 500),
    "raft.snapshot_step_bytes": Range(64, 64 << 10),
    "raft.snapshot_chunk_bytes": Range(256, 512 << 10),
    "raft.frame_bytes_max": Range(4096, 4 << 20),
    "raft.inbox_frames_max": Range(16, 4096),
    "layout.join_after_s": Range(0.5, 6.0),
    "layout.dead_after_s": Range(8.0, 600.0),
    "storage.call_timeout_s": Range(0.5, 4.0),
    "storage.operation_timeout_s": Range(4.0, 12.0),
    "storage.hedge_s": Range(0.005, 0.5),
    "storage.transfers_max": Range(2, 16),
    "storage.repair_interval_s": Range(3.0, 60.0),
    "storage.repair_concurrency": Range(1, 8),
    "storage.retry_s": Range(0.2, 3.0),
    "storage.collection_interval_s": Range(4.0, 86400.0),
    "storage.trash_s": Range(2.0, 86400.0),
    "storage.mark_timeout_s": Range(3.0, 600.0),
    "coordination.wire": Range(OLDEST_WIRE, WIRE),
    "coordination.call_timeout_s": Range(0.5, 4.0),
    "coordination.commit_timeout_s": Range(2.0, 8.0),
    "coordination.inputs_wait_s": Range(0.02, 2.0),
    "coordination.run_ahead_s": Range(0.01, 1.0),
    "coordination.offer_interval_s": Range(0.2, 2.0),
    "coordination.silence_s": Range(1.0, 6.0),
    "coordination.keepalive_s": Range(0.5, 2.5),
    "coordination.unseen_grace_s": Range(1.0, 8.0),
    "coordination.voter_missing_s": Range(0.5, 6.0),
    "coordination.garbage_interval_s": Range(5.0, 60.0),
    "coordination.offers_max": Range(1, 64),
    "coordination.scheduler.locality_delay_s": Range(0.01, 1.0),
    "coordination.scheduler.backup_after_s": Range(0.5, 4.0),
    "coordination.scheduler.scan_max": Range(1, 128),
    "execution.slots": Range(1, 4),
    "execution.workers_warm": Range(1, 3),
    "execution.worker_idle_s": Range(1.0, 60.0),
    "execution.worker_tasks_max": Range(1, 1000),
    "execution.memory_bytes_max": Range(1 << 16, 256 << 20),
    "execution.fetches_max": Range(1, 8),
    "execution.fetch_buffer_bytes": Range(512, 1 << 20),
    "execution.fetch_tries": Range(1, 4),
    "storage.repair_bytes_per_s": Range(1 << 18, 1 << 30),
    "storage.repair_busy_bytes_per_s": Range(1 << 18, 1 << 30),
    "storage.scrub_period_s": Range(5.0, 14 * 86400.0),
    "storage.scrub_bytes_per_s": Range(1 << 18, 1 << 30),
    "coordination.records_cached_max": Range(1, 128),
    "coordination.summaries_cached_max": Range(1, 20_000),
    "movers.bytes_min": Range(1, 4 << 20),
}
"""The range of each varied setting. A test verifies that nodes really look up each name."""

GUARANTEES = (
    "storage.lease_s",
    "storage.tombstone_s",
    "notifications.tolerance_after_s",
)
"""Settings that change the guarantees; a schedule may set them with workloads that expect it."""

EXPLICIT_ONLY = (
    "coordination.job.retries",
    "coordination.extra_slots_level",
    "notifications.check_interval_s",
)
"""Settings that only hand-written schedules set. Changing the retries may make jobs fail."""


SIMULATOR_DEFAULTS: Mapping[str, Value] = {
    "storage.repair_interval_s": 20.0,
    "coordination.garbage_interval_s": 20.0,
    "storage.scrub_period_s": 20.0,
    "coordination.sizes.disk_bytes_min": 1,
    "movers.bytes_min": 512,
}
"""The settings whose defaults differ in the simulator.

Periodic tasks must run several times in a run of a minute or two. Even the small outputs of
simulated jobs must be evicted from a full disk, and be transferred by movers.
"""


def lookup_of(values: Mapping[str, Value]) -> SettingLookup:
    """Return a function that looks up a setting for a simulated node.

    It tries `values` first, then the simulator's defaults, and then the daemon's defaults.
    """
    values = {**SIMULATOR_DEFAULTS, **values}

    def lookup[T](name: str, default: T) -> T:
        value = values.get(name, default)
        # Values come from JSON, which may have 4 for 4.0.
        return type(default)(value) if value is not default else default  # type: ignore[call-arg]  # settings are numbers

    return lookup


def draw_settings(draws: Stream, share: float) -> dict[str, Value]:
    """Choose random values for roughly the fraction `share` of the settings in `RANGES`."""
    return {name: allowed.draw(draws) for name, allowed in RANGES.items() if draws.random() < share}
