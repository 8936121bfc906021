"""The workloads of `scaling_parts/shuffles.py`, whose tasks do almost nothing."""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from common_parts.process_tree import main_thread_cpu_s
from common_parts.session import Work
from common_parts.trial import usually
from scaling_parts.model import NODES, SLOTS, SLOTS_PER_NODE
from scaling_parts.systems.peerdisco import OPTIONS, _favour_daemons

import peerdisco
from peerdisco.demo.nodes import DaemonProcess, daemons

WIDTH = 24
"""The tasks of a wide stage. Above 16, nodes sum and bundle the stage's outputs."""
STAGES = usually(8, trial=3)
LAST_TASK_S = 0.5
"""How long the last task of each stage sleeps, so that the cluster is idle when it ends."""


@contextmanager
def session(_data: Path) -> Iterator[Mapping[str, Work]]:
    """Start a cluster, and yield its workloads by name for `common_parts.session`."""
    with (
        _favour_daemons(),
        TemporaryDirectory(prefix="peerdisco-bench-") as directory,
        daemons(Path(directory), NODES, ["--slots", str(SLOTS_PER_NODE)]) as nodes,
    ):
        yield {
            "shuffle": partial(_run_shuffle, nodes),
            "boundaries": partial(_time_boundaries, nodes, Path(directory, "times")),
        }


def _run_shuffle(nodes: Sequence[DaemonProcess]) -> list[float]:
    """Send a record from each map to each reduce, and return the event loops' CPU seconds."""
    before = sum(main_thread_cpu_s(node.pid) for node in nodes)
    job = peerdisco.Job("shuffle", peer=nodes[0].http).run(
        input=[f"raw://{number}" for number in range(SLOTS)],
        map=lambda line, params: [(key, bytes(100)) for key in range(params)],
        params=SLOTS,
        partition=lambda key, count, params: key,
        partitions=SLOTS,
        reduce=lambda records, params: [(0, sum(1 for _ in records))],
        **OPTIONS,
    )
    job.wait()
    loops_s = sum(main_thread_cpu_s(node.pid) for node in nodes) - before
    assert sum(count for _, count in job.result()) == SLOTS * SLOTS
    return [loops_s]


def _time_boundaries(nodes: Sequence[DaemonProcess], log: Path) -> list[list[float]]:
    """For each boundary, return the milliseconds until the first task and the last have started."""

    def make_stage(number: int, outputs: int, sleep_s: float) -> tuple[str, peerdisco.Stage]:
        def process(interface: Any, state: Any, label: int, records: Any) -> None:
            began = time.time()
            time.sleep(0 if label else sleep_s)
            for output in range(outputs):
                interface.output(output).add(0, 0)
            with log.open("a") as file:
                file.write(f"{number} {began} {time.time()}\n")

        return "group_label", peerdisco.Stage(process=process, combine=True)

    log.write_text("")
    pipeline = [make_stage(number, WIDTH, LAST_TASK_S) for number in range(STAGES - 1)]
    pipeline.append(make_stage(STAGES - 1, 0, 0))
    job = peerdisco.Job("boundaries", peer=nodes[0].http)
    job.run(input=["raw://0"], pipeline=pipeline, **OPTIONS).wait()
    starts: dict[int, list[float]] = defaultdict(list)
    ends: dict[int, list[float]] = defaultdict(list)
    for stage, began, ended in map(str.split, log.read_text().splitlines()):
        starts[int(stage)].append(float(began))
        ends[int(stage)].append(float(ended))
    # Stage 0 is a single task, and stage 1 starts the workers.
    return [
        [1000 * (pick(starts[stage + 1]) - max(ends[stage])) for pick in (min, max)]
        for stage in range(1, STAGES - 1)
    ]
