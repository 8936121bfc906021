"""Records what each part of a peerdisco job costs, for the model in `model.py`."""

import os
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from statistics import median
from typing import Any

import psutil
from common_parts.process_tree import main_thread_cpu_s, own_cpu_s, tree_cpu_s
from common_parts.trial import usually
from scaling_parts.boundaries import time_boundaries
from scaling_parts.model import REMOTE_FRACTION, Stage, Trace

import peerdisco

PAGE_TASKS = 100
IDLE_S = usually(4, trial=1)
EMPTY_STAGES = 8
EMPTY_JOBS = usually(5, trial=1)


class Recorder:
    """Measures workloads on a cluster whose daemons are the children of this process."""

    def __init__(self, peers: str) -> None:
        self._peers = peers
        self._cluster = peerdisco.connect(peers)
        self._daemons = [process for process, depth, _ in own_cpu_s(os.getpid()) if depth == 1]
        self._jobs: list[peerdisco.Job] = []
        self._totals = Trace([], 0.0, 0.0)
        idle_before = sum(map(main_thread_cpu_s, self._daemons))
        time.sleep(IDLE_S)
        idle_s = sum(map(main_thread_cpu_s, self._daemons)) - idle_before
        self._idle_load = idle_s / (IDLE_S * len(self._daemons))
        short_s, long_s = (
            median(self._time_empty_job(stages) for _ in range(EMPTY_JOBS))
            for stages in (1, 1 + EMPTY_STAGES)
        )
        self._stage_wait_s = max(0.0, long_s - short_s) / EMPTY_STAGES
        self._job_wait_s = max(0.0, short_s - self._stage_wait_s)
        self._wide_wait_s = median(first_ms for first_ms, _ in time_boundaries(peers)) / 1000

    @contextmanager
    def record(self) -> Iterator[list[peerdisco.Job]]:
        """Measure a `with` block, which must add the jobs that it runs to the yielded list."""
        self._jobs = []
        loops_before = list(map(main_thread_cpu_s, self._daemons))
        daemons_before = sum(map(tree_cpu_s, self._daemons))
        bytes_before = _count_loopback_bytes()
        client_before = time.process_time()
        began = time.perf_counter()
        yield self._jobs
        real_s = time.perf_counter() - began
        client_s = time.process_time() - client_before
        pairs = zip(self._daemons, loops_before, strict=True)
        loop_s = [main_thread_cpu_s(daemon) - before for daemon, before in pairs]
        other_s = sum(map(tree_cpu_s, self._daemons)) - daemons_before - sum(loop_s)
        # Gossip costs time in proportion to the real duration, which more cores would shorten.
        loop_s = [max(0.0, cpu_s - self._idle_load * real_s) for cpu_s in loop_s]
        traffic = _count_loopback_bytes() - bytes_before
        self._totals = Trace([], client_s, real_s, loop_s, other_s, traffic)

    def read_trace(self) -> Trace:
        """Return the trace of the last recorded workload, and purge its jobs."""
        stages: list[Stage] = []
        for job in self._jobs:
            for index, status in enumerate(job.status().stages):
                if tasks := self._list_tasks(job, index, status.done):
                    stages.append(_describe_stage(tasks, len(stages), is_first=not index))
            stages[-1].written_bytes = 0  # A job's result is no shuffle.
            job.purge()
        trace = replace(self._totals, stages=stages)
        shuffled = REMOTE_FRACTION * sum(sum(stage.read_bytes) for stage in stages)
        return replace(
            trace,
            other_s=max(0.0, trace.other_s - trace.task_s),
            other_bytes=max(0.0, trace.other_bytes - shuffled),
            job_wait_s=self._job_wait_s * len(self._jobs),
            stage_wait_s=self._stage_wait_s,
            wide_wait_s=self._wide_wait_s,
        )

    def _list_tasks(self, job: peerdisco.Job, stage: int, count: int) -> list[Any]:
        starts = range(0, count, PAGE_TASKS)
        pages = (self._cluster.tasks(job.name, stage, first=first) for first in starts)
        return [task for page in pages for task in page.tasks]

    def _time_empty_job(self, stages: int) -> float:
        pipeline = [("group_label", peerdisco.Stage(process=_emit_one)) for _ in range(stages)]
        began = time.perf_counter()
        peerdisco.Job("empty", peer=self._peers).run(input=["raw://0"], pipeline=pipeline).wait()
        return time.perf_counter() - began


def _describe_stage(tasks: Sequence[Any], position: int, *, is_first: bool) -> Stage:
    return Stage(
        task_s=[task.cpu_s for task in tasks],
        read_bytes=[0 if is_first or task.scanned is not None else task.bytes_in for task in tasks],
        written_bytes=sum(task.bytes_out for task in tasks),
        after=list(range(position)),
    )


def _emit_one(interface: Any, state: Any, label: int, records: Any) -> None:
    interface.output(0).add(0, 0)


def _count_loopback_bytes() -> int:
    return int(psutil.net_io_counters(pernic=True)["lo"].bytes_sent)
