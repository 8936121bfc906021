"""Measures how costs grow with data volume and shuffle width, against polars, Dask, Spark and Ray.

    make bench NAME=volume                            everything; needs 50 GB of disk
    make bench NAME=volume ARGS="--size 0.01"         a quick run
    make bench NAME=volume ARGS="--only table --peers polars"

    wide    1,000 map tasks each write one record to each of 1,000 partitions. Also run on Spark.
    sort    0.5 GB and 5 GB of lines are sorted in total order, and the tasks write Parquet.
    save    The client saves 3 GB of these lines from a job's results to one Parquet file.
    words   The README's word count runs over 5 GB, with automatic partitions.
    table   180 million Parquet rows are grouped by 60 million keys and written. Also run on all
            other systems.
    feed    The large sort and the group-by, from storing the input to writing a tag.
    sim     80,000 map tasks and 20,000 reduce tasks run on 200 simulated machines, one of which is
            killed.

The systems run one at a time, each in its own process. peerdisco has three daemons with one slot
each. CPU time covers all processes of a system. Memory is the peak of the largest process in each
role. Disk usage is the largest growth of the whole file system during a workload, so run nothing
else at the same time. Storing the inputs is measured as a separate workload. Results are checked
afterwards against the generated inputs.

The last line of output is a JSON object. It has the figures that have targets, with null for what
was not measured, and under `works` the resource usage of each workload. The names of the figures do
not change with `--size`. If a part fails on peerdisco, the other parts still run, and the exit
status is 1.

The other systems are installed as `jobs.py` describes. A system that fails or exceeds `--limit` has
no figure. A system that uses far more CPU time than the best so far is stopped, and is reported
with `cpu_s_more_than`.
"""

import json
import sys
from collections.abc import Callable
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from common_parts import peers
from common_parts.options import build_comparison_parser
from common_parts.reference import print_machine, reference_s
from common_parts.system import SystemFailed
from volume_parts import feed, lines, simulated, table, wide, words
from volume_parts.run import Figures, Run

PARTS: dict[str, tuple[Callable[[Run], Figures], tuple[str, ...]]] = {
    "wide": (wide.measure, ("wide_1000_x_spark", "wide_daemon_mb")),
    "sort": (lines.measure, ("sort_growth",)),
    "save": (lines.measure, ("save_client_mb",)),
    "words": (words.measure, ("words_5gb_worker_mb",)),
    "table": (table.measure, ("table_x_polars", "table_x_peer")),
    "feed": (feed.measure, ("loop_ms_per_task",)),
    "sim": (
        simulated.measure,
        ("sim_10tb_coordinator_mb", "sim_10tb_callback_ms_max", "sim_10tb_terms"),
    ),
}
"""Maps each part to the function that measures it, and to its figures that have targets.

A function that serves two parts is called only once.
"""
PEERS = ("polars", "dask", "spark", "ray")
"""The other systems, fastest first, so that slower systems can be stopped early."""
WORK_S_MAX = 900.0


def main() -> None:
    """Measure and print the results."""
    options = build_comparison_parser(__doc__, PARTS, PEERS, WORK_S_MAX).parse_args()
    before = print_machine()
    others = peers.available(options.peers)
    figures: Figures = {key: None for _, keys in PARTS.values() for key in keys}
    works: dict[str, Any] = {}
    status = 0
    for measure in dict.fromkeys(PARTS[part][0] for part in options.only):
        with TemporaryDirectory(prefix="peerdisco-bench-") as directory:
            run = Run(
                Path(directory),
                options.only,
                others,
                size=options.size,
                limit_s=options.limit,
                works=works,
            )
            try:
                figures |= measure(run)
            except SystemFailed as error:
                print(f"FAILED {error}", flush=True)
                status = 1
    figures |= {"size": options.size, "works": works, "reference_s": [before, reference_s()]}
    print(json.dumps(figures))
    sys.exit(status)


if __name__ == "__main__":
    main()
