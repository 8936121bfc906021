"""Measures the fixed costs of wide shuffles, on six real daemons with eight slots each.

    cold_shuffle_x_warm     The event loops' CPU time for a job of 48 by 48 tasks after 70 idle
                            seconds, over their time for the same job when it is repeated at once.
    warm_shuffle_loops_s    The event loops' CPU time for the repeated job.
    boundary_ms             The real time from the end of a wide stage's last task to the start of
                            the next stage's first task, on an otherwise idle cluster.
    boundary_all_ms         The same until all of the next stage's tasks have started. This mostly
                            shows CPU time, unless the machine has a core for every task.
    boundary_x_before       `boundary_ms` over that of the earlier release; also `_all_x_before`.

The earlier release's own figures end in `_before`. Both clusters run at the same time, and take
turns. All figures are medians.
"""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Sequence
from contextlib import ExitStack, closing
from pathlib import Path
from statistics import median

from common_parts.system import System
from common_parts.trial import usually

PAUSE_S = usually(70, trial=0)
COLD_ROUNDS = usually(2, trial=1)
WARM_JOBS = usually(2, trial=1)
BOUNDARY_ROUNDS = usually(3, trial=1)


def measure_shuffles(earlier: Sequence[Path] = ()) -> dict[str, float]:
    """Return the figures. `earlier` has the import paths of the release to compare with, if any."""
    releases = {"": (), "_before": earlier} if earlier else {"": ()}
    samples: dict[str, list[float]] = defaultdict(list)
    with ExitStack() as stack:
        systems = {
            suffix: stack.enter_context(
                closing(System("scaling_parts", "shuffles", Path(), paths=paths))
            )
            for suffix, paths in releases.items()
        }
        for system in systems.values():
            system.do("shuffle")
        for _ in range(BOUNDARY_ROUNDS):
            for suffix, system in systems.items():
                for first_ms, all_ms in system.do("boundaries")["summary"]:
                    samples[f"boundary_ms{suffix}"].append(first_ms)
                    samples[f"boundary_all_ms{suffix}"].append(all_ms)
        for _ in range(COLD_ROUNDS):
            time.sleep(PAUSE_S)
            for suffix, system in systems.items():
                cold_s, *warm = (system.do("shuffle")["summary"][0] for _ in range(1 + WARM_JOBS))
                samples[f"cold_shuffle_x_warm{suffix}"].append(cold_s / median(warm))
                samples[f"warm_shuffle_loops_s{suffix}"] += warm
    figures = {key: median(values) for key, values in samples.items()}
    for name in ("boundary", "boundary_all") if earlier else ():
        figures[f"{name}_x_before"] = figures[f"{name}_ms"] / figures[f"{name}_ms_before"]
    return {key: round(value, 2) for key, value in sorted(figures.items())}
