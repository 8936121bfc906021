"""Measures the real time between two wide stages whose tasks do almost nothing."""

import time
from collections import defaultdict
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from common_parts.trial import usually

import peerdisco

WIDTH = 24
"""The tasks of a wide stage. Above 16, nodes sum and bundle the stage's outputs."""
STAGES = usually(8, trial=3)
LAST_TASK_S = 0.5
"""How long the last task of each stage sleeps, so that the cluster is idle when it ends."""


def time_boundaries(peers: str) -> list[list[float]]:
    """For each boundary, return the milliseconds until the first task and the last have started."""
    with TemporaryDirectory() as directory:
        return _run(peers, Path(directory, "times"))


def _run(peers: str, log: Path) -> list[list[float]]:
    def make_stage(number: int, outputs: int, sleep_s: float) -> tuple[str, peerdisco.Stage]:
        def process(interface: Any, state: Any, label: int, records: Any) -> None:
            began = time.time()
            time.sleep(0 if label else sleep_s)
            for output in range(outputs):
                interface.output(output).add(0, 0)
            with log.open("a") as file:
                file.write(f"{number} {began} {time.time()}\n")

        return "group_label", peerdisco.Stage(process=process, combine=True)

    pipeline = [make_stage(number, WIDTH, LAST_TASK_S) for number in range(STAGES - 1)]
    pipeline.append(make_stage(STAGES - 1, 0, 0))
    job = peerdisco.Job("boundaries", peer=peers)
    job.run(input=["raw://0"], pipeline=pipeline, backups=False).wait()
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
