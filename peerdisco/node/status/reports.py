"""Serves this node's activity, log and usage samples to other nodes, for their web UI.

`report_fetcher.py` is the client. The activity and the log are sent as REST messages, whose fields
have names and defaults, so that nodes of different releases understand each other.
"""

import asyncio
from collections.abc import Callable
from dataclasses import asdict

from msgspec import msgpack

from peerdisco.machine import LogLine, Machine
from peerdisco.node.peers import Peers
from peerdisco.node.runner import Runner
from peerdisco.node.status.history import Sampler, SamplesWanted
from peerdisco.node.status.usage import CoordinatedJobs, SlotLedger, Usage, UsageReader
from peerdisco_common.codec import Message, decode, encode
from peerdisco_common.rest.activity import (
    EnvironmentView,
    LogLineView,
    NodeActivity,
    NodeLog,
    RunningTask,
)

ACTIVITY = "node/activity"
LOG = "node/log"
SAMPLES = "node/samples"
MEMBERSHIP_VIEW = "node/outlook"

TASKS_MAX = 100
JOBS_MAX = 50
LOG_LINES_MAX = 100
CPU_SPAN_S = 2.5
"""The current CPU usage is averaged over at least this long."""


class MembershipView(Message, frozen=True, array_like=True):
    """One node's current knowledge of the cluster, for comparison with other nodes.

    Attributes:
        living: The IDs of the live members that are not ephemeral.
        epoch: The version number of the list of storage nodes.
    """

    living: tuple[str, ...] = ()
    epoch: int = 0


class Reports:
    """Serves other nodes' requests for this node's activity, log, usage and view of the cluster."""

    def __init__(
        self,
        machine: Machine,
        peers: Peers,
        runner: Runner,
        ledger: SlotLedger,
        jobs: CoordinatedJobs,
        usage: UsageReader,
        own_view: Callable[[], MembershipView],
    ) -> None:
        self._machine = machine
        self._runner = runner
        self._ledger = ledger
        self._jobs = jobs
        self._usage = usage
        self._own_view = own_view
        self._sampler = Sampler(usage.snapshot, machine.wall_time)
        self._checkpoints: tuple[Usage, ...] = ()
        """Usage snapshots from the latest requests, taken at least `CPU_SPAN_S` apart."""
        self.run = self._sampler.run
        peers.serve(ACTIVITY, self._on_activity)
        peers.serve(LOG, self._on_log)
        peers.serve(SAMPLES, self._on_samples)
        peers.serve(MEMBERSHIP_VIEW, self._on_membership_view)

    def memory_used(self) -> int:
        """Return the last measured resident memory of this node and its tasks, in bytes."""
        usage = max((self._sampler.latest, *self._checkpoints), key=lambda usage: usage.at)
        return usage.node_memory_bytes + usage.tasks_memory_bytes

    async def _on_activity(self, _peer: str, _body: bytes) -> bytes:
        usage = await self._usage.snapshot()
        now = asyncio.get_running_loop().time()
        running = self._runner.running()
        slots = self._ledger.count_busy_by_attempt()
        tasks = (
            RunningTask(
                job=attempt.assignment.job,
                stage=attempt.assignment.stage,
                stage_name=attempt.assignment.stage_name,
                task=attempt.assignment.task,
                attempt=attempt.assignment.attempt,
                running_s=now - attempt.started_at,
                records_in=attempt.records_in,
                records_out=attempt.records_out,
                gpus=attempt.devices,
                slots=slots.get((attempt.assignment.job, attempt.assignment.attempt), 0),
            )
            for attempt in running[:TASKS_MAX]
        )
        environments = self._machine.environments.states()
        return msgpack.encode(
            NodeActivity(
                started_at=usage.started_at,
                cpus_used=self._measure_cpus(usage),
                cpus=usage.cpus,
                memory_used_bytes=usage.node_memory_bytes + usage.tasks_memory_bytes,
                memory_bytes=usage.memory_bytes,
                memory_available_bytes=usage.memory_available_bytes,
                tasks_done=usage.attempts_succeeded,
                tasks_failed=usage.attempts_failed_transiently + usage.attempts_failed_permanently,
                tasks_running=len(running),
                tasks=tuple(tasks),
                jobs_active=usage.jobs_active,
                jobs=tuple(self._jobs.active()[:JOBS_MAX]),
                environments=tuple(EnvironmentView(**asdict(state)) for state in environments),
            )
        )

    def _measure_cpus(self, usage: Usage) -> float:
        """Return the average number of CPU cores in use since an earlier usage snapshot."""
        known = sorted(
            (self._sampler.latest, *self._checkpoints), key=lambda snapshot: -snapshot.at
        )
        before = next((old for old in known if old.at <= usage.at - CPU_SPAN_S), known[-1])
        if before is known[0] or not self._checkpoints:
            self._checkpoints = (*self._checkpoints[-1:], usage)
        used_s = usage.node_cpu_s + usage.tasks_cpu_s - before.node_cpu_s - before.tasks_cpu_s
        return round(max(used_s, 0.0) / max(usage.at - before.at, CPU_SPAN_S), 2)

    async def _on_log(self, _peer: str, _body: bytes) -> bytes:
        lines = reversed(self._machine.log.recent()[-LOG_LINES_MAX:])
        return msgpack.encode(NodeLog(lines=tuple(map(_build_line_view, lines))))

    async def _on_samples(self, _peer: str, body: bytes) -> bytes:
        return encode(self._sampler.samples(decode(body, SamplesWanted)))

    async def _on_membership_view(self, _peer: str, _body: bytes) -> bytes:
        return encode(self._own_view())


def _build_line_view(line: LogLine) -> LogLineView:
    """Convert a log line to its REST message, escaping file names that are not valid UTF-8."""
    message, traceback = (
        text.encode(errors="backslashreplace").decode() for text in (line.message, line.traceback)
    )
    return LogLineView(
        at=line.at, level=line.level, logger=line.logger, message=message, traceback=traceback
    )
