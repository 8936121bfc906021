"""What a node reports for the pages of another node; `lookout.py` asks for it.

Activity and log travel as the messages of REST, whose fields have names and defaults.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import asdict

from msgspec import msgpack

from peerdisco.machine import LogLine, Machine
from peerdisco.node.peers import Peers
from peerdisco.node.runner import Runner
from peerdisco.node.status.history import Sampler, SamplesWanted
from peerdisco.node.status.usage import CoordinatedJobs, Usage, UsageReader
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
OUTLOOK = "node/outlook"

TASKS_MAX = 100
JOBS_MAX = 50
LOG_LINES_MAX = 100
CPU_SPAN_S = 2.5
"""The shortest time over which the present use of CPUs is measured."""


class Outlook(Message, frozen=True, array_like=True):
    """How a node sees the cluster.

    Attributes:
        living: The ids of the living members that are not ephemeral.
    """

    living: tuple[str, ...] = ()
    epoch: int = 0


class Reports:
    """Serves other nodes' requests for this node's activity, log, samples and view."""

    def __init__(
        self,
        machine: Machine,
        peers: Peers,
        runner: Runner,
        jobs: CoordinatedJobs,
        usage: UsageReader,
        outlook: Callable[[], Outlook],
    ) -> None:
        self._machine = machine
        self._runner = runner
        self._jobs = jobs
        self._usage = usage
        self._outlook = outlook
        self._sampler = Sampler(usage.snapshot, machine.wall_time)
        self._marks: tuple[Usage, ...] = ()
        """The usage at the latest requests, at least CPU_SPAN_S apart."""
        self.run = self._sampler.run
        peers.serve(ACTIVITY, self._on_activity)
        peers.serve(LOG, self._on_log)
        peers.serve(SAMPLES, self._on_samples)
        peers.serve(OUTLOOK, self._on_outlook)

    def memory_used(self) -> int:
        """The resident bytes of this node and its tasks when they were last measured, or 0."""
        usage = max((self._sampler.latest, *self._marks), key=lambda one: one.at)
        return usage.node_memory_bytes + usage.tasks_memory_bytes

    async def _on_activity(self, _peer: str, _body: bytes) -> bytes:
        usage = await self._usage.snapshot()
        now, running = asyncio.get_running_loop().time(), self._runner.running()
        tasks = (
            RunningTask(
                job=one.assignment.job,
                stage=one.assignment.stage,
                stage_name=one.assignment.stage_name,
                task=one.assignment.task,
                attempt=one.assignment.attempt,
                running_s=now - one.started_at,
                records_in=one.records_in,
                records_out=one.records_out,
                gpus=one.devices,
            )
            for one in running[:TASKS_MAX]
        )
        environments = self._machine.environments.states()
        activity = NodeActivity(
            started_at=usage.started_at,
            cpus_used=self._cpus_used(usage),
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
            environments=tuple(EnvironmentView(**asdict(one)) for one in environments),
        )
        return msgpack.encode(activity)

    def _cpus_used(self, usage: Usage) -> float:
        """The cores in use since the latest measurement that is old enough, if there is one."""
        known = sorted((self._sampler.latest, *self._marks), key=lambda one: -one.at)
        before = next((one for one in known if one.at <= usage.at - CPU_SPAN_S), known[-1])
        if before is known[0] or not self._marks:
            self._marks = (*self._marks[-1:], usage)
        used_s = usage.node_cpu_s + usage.tasks_cpu_s - before.node_cpu_s - before.tasks_cpu_s
        return round(max(used_s, 0.0) / max(usage.at - before.at, CPU_SPAN_S), 2)

    async def _on_log(self, _peer: str, _body: bytes) -> bytes:
        lines = reversed(self._machine.log.recent()[-LOG_LINES_MAX:])
        return msgpack.encode(NodeLog(lines=tuple(map(_line_view, lines))))

    async def _on_samples(self, _peer: str, body: bytes) -> bytes:
        return encode(self._sampler.samples(decode(body, SamplesWanted)))

    async def _on_outlook(self, _peer: str, _body: bytes) -> bytes:
        return encode(self._outlook())


def _line_view(line: LogLine) -> LogLineView:
    """A log line for REST, made valid UTF-8: it may quote a file name that is not."""
    message, traceback = (
        text.encode(errors="backslashreplace").decode() for text in (line.message, line.traceback)
    )
    return LogLineView(
        at=line.at, level=line.level, logger=line.logger, message=message, traceback=traceback
    )
