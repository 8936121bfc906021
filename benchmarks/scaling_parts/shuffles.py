"""Measures the fixed costs of wide shuffles, on six real daemons with eight slots each.

    cold_shuffle_x_warm     The event loops' CPU time for a job of 48 by 48 tasks after 70 idle
                            seconds, over their time for the same job when it is repeated at once.
    warm_shuffle_loops_s    The event loops' CPU time for the repeated job.
    boundary_ms             The real time from the end of a wide stage's last task to the start of
                            the next stage's first task, on an otherwise idle cluster.
    boundary_all_ms         The same until all of the next stage's tasks have started. This mostly
                            shows CPU time, unless the machine has a core for every task.

All figures are medians.
"""

import time
from collections import defaultdict
from contextlib import closing
from pathlib import Path
from statistics import median

from common_parts.system import System
from common_parts.trial import usually

PAUSE_S = usually(70, trial=0)
COLD_ROUNDS = usually(2, trial=1)
WARM_JOBS = usually(2, trial=1)
BOUNDARY_ROUNDS = usually(3, trial=1)


def measure_shuffles() -> dict[str, float]:
    """Return the figures."""
    samples: dict[str, list[float]] = defaultdict(list)
    with closing(System("scaling_parts", "shuffles", Path())) as system:
        system.do("shuffle")
        for _ in range(BOUNDARY_ROUNDS):
            for first_ms, all_ms in system.do("boundaries")["summary"]:
                samples["boundary_ms"].append(first_ms)
                samples["boundary_all_ms"].append(all_ms)
        for _ in range(COLD_ROUNDS):
            time.sleep(PAUSE_S)
            cold_s, *warm = (system.do("shuffle")["summary"][0] for _ in range(1 + WARM_JOBS))
            samples["cold_shuffle_x_warm"].append(cold_s / median(warm))
            samples["warm_shuffle_loops_s"] += warm
    return {key: round(median(values), 2) for key, values in sorted(samples.items())}
