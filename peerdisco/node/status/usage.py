"""Takes a snapshot of this node's counters and gauges, without contacting any other node.

`history.py` keeps past snapshots, and `api/cluster/metrics.py` exports the current one.
"""

from collections import Counter
from dataclasses import asdict
from typing import Protocol

from peerdisco.machine import Machine
from peerdisco.node.runner import Runner
from peerdisco_common.codec import Message
from peerdisco_dht import Storage
from peerdisco_election import Groups


class Usage(Message, frozen=True, array_like=True):
    """A snapshot of one node's gauges and counters. Counters only grow until the node restarts.

    Attributes:
        at: When the snapshot was taken. Like `started_at`, this is in seconds since the epoch.
        attempts_failed_permanently: Counts the errors in users' code that are not retried.
        read_bytes: Counts the input of successful attempts. `shuffled_bytes` and `result_bytes`
            count their output for later stages and for results.
        stored_bytes: Counts the bytes of the blob replicas that were written on this node.
        jobs_active: The number of unfinished jobs that this node coordinates.
        jobs_ready: Counts the jobs that succeeded while this node coordinated them. `jobs_dead` and
            `jobs_killed` count the jobs that failed or were killed.
        elections_won: Counts this node's Raft victories, except for each group's first election.
        repair_blobs: How many replicas the node has yet to send. `repair_bytes` is their size.
        repaired_bytes: Counts the bytes that the node has sent for repairs.
        corrupt_blobs: How many corrupt or unreadable copies the node has not replaced yet.
        node_cpu_s: The daemon's CPU time. `MachineUsage` defines the fields up to `loop_lag_s`.
        slots_busy_s: Counts the seconds for which slots were in use, summed over all slots.
        tasks_waiting: The number of tasks that wait for a slot, in the jobs of `jobs_active`.
        log_lines_dropped: Counts the log lines that could not be written to standard error.
    """

    at: float = 0.0
    started_at: float = 0.0
    slots: int = 0
    slots_busy: int = 0
    attempts_succeeded: int = 0
    attempts_failed_transiently: int = 0
    attempts_failed_permanently: int = 0
    read_bytes: int = 0
    shuffled_bytes: int = 0
    result_bytes: int = 0
    stored_bytes: int = 0
    jobs_active: int = 0
    jobs_ready: int = 0
    jobs_dead: int = 0
    jobs_killed: int = 0
    elections_won: int = 0
    disk_bytes: int = 0
    disk_free_bytes: int = 0
    disk_state: str = "ok"
    repair_blobs: int = 0
    repair_bytes: int = 0
    repaired_bytes: int = 0
    corrupt_blobs: int = 0
    node_cpu_s: float = 0.0
    node_memory_bytes: int = 0
    tasks_cpu_s: float = 0.0
    tasks_memory_bytes: int = 0
    cpus: int = 0
    memory_bytes: int = 0
    memory_available_bytes: int = 0
    loop_lag_s: float = 0.0
    slots_busy_s: float = 0.0
    tasks_waiting: int = 0
    log_lines_dropped: int = 0


class CoordinatedJobs(Protocol):
    """The jobs that this node coordinates."""

    ended: Counter[str]
    """How many jobs have ended in each phase."""

    def active(self) -> list[str]:
        """Return the names of the unfinished jobs."""

    def count_waiting_tasks(self) -> int:
        """Return how many tasks of these jobs wait for a slot."""


class SlotLedger(Protocol):
    """Reports how busy this node's slots are; see `coordination/agent/ledger.py`."""

    busy_slots: int

    def busy_s(self) -> float: ...

    def count_busy_by_attempt(self) -> dict[tuple[str, int], int]: ...


class UsageReader:
    """Reads the `Usage` of this node from its components."""

    def __init__(
        self,
        machine: Machine,
        runner: Runner,
        ledger: SlotLedger,
        storage: Storage,
        jobs: CoordinatedJobs,
        groups: Groups,
    ) -> None:
        self._machine = machine
        self._runner = runner
        self._ledger = ledger
        self._health = storage.health
        self._jobs = jobs
        self._groups = groups
        self._started_at = machine.wall_time()

    async def snapshot(self) -> Usage:
        """Return the current usage. The figures of processes and disks may be two seconds old."""
        measured = await self._machine.meter.measure()
        succeeded, transient, permanent = self._runner.ended
        storage = self._health.condition()
        ended = self._jobs.ended
        return Usage(
            at=self._machine.wall_time(),
            started_at=self._started_at,
            slots=self._runner.slots,
            slots_busy=self._ledger.busy_slots,
            slots_busy_s=self._ledger.busy_s(),
            attempts_succeeded=succeeded,
            attempts_failed_transiently=transient,
            attempts_failed_permanently=permanent,
            stored_bytes=self._health.stored_bytes,
            jobs_active=len(self._jobs.active()),
            tasks_waiting=self._jobs.count_waiting_tasks(),
            jobs_ready=ended["ready"],
            jobs_dead=ended["dead"],
            jobs_killed=ended["killed"],
            elections_won=self._groups.elections_won,
            disk_bytes=storage.space.total,
            disk_free_bytes=storage.space.free,
            disk_state=storage.space.state.value,
            repair_blobs=storage.repair.blobs_left,
            repair_bytes=storage.repair.bytes_left,
            repaired_bytes=self._health.repaired_bytes,
            corrupt_blobs=storage.scrub.aside,
            log_lines_dropped=self._machine.log.count_dropped(),
            **asdict(self._runner.totals),
            **asdict(measured),
        )
