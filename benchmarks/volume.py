"""How costs grow with bytes and with maps times partitions, beside polars, Dask, Spark and Ray.

    make bench NAME=volume                            all of it; needs 50 GB of disk
    make bench NAME=volume ARGS="--size 0.01"         a quick look
    make bench NAME=volume ARGS="--only table --peers polars"

    wide    1,000 maps that each write one record to 1,000 partitions; also on Spark
    sort    0.5 GB and 5 GB of lines, in total order, written as Parquet by the tasks
    save    3 GB of these lines as results, which the client saves to one Parquet file
    words   the README's program with automatic partitions, over 5 GB
    table   180 million rows of Parquet grouped by 60 million keys, and written; also on all peers
    feed    the large sort and the group-by, from storing the input to a tag; also on release 0.3.0
    sim     80,000 maps and 20,000 reduces on 200 simulated machines, one of which is killed

Every system runs in its own process, one at a time; peerdisco has three daemons of one slot. CPU
seconds are those of all processes of a system, and memory is the peak of the largest process of a
kind. Disk is the most that a work adds to the file system, so run nothing else meanwhile. Storing
the inputs is a work of its own. Results are checked afterwards, against the generated inputs.

The last line is one JSON object: the figures that have aims, null where nothing was measured, and
under `works` what each work used. They keep their names at any `--size`. If a part fails on
peerdisco, the others still run, and the exit status is 1.

Peers are those of `jobs.py`. One that fails or exceeds `--limit` loses its figure. One that has
used far more than the best so far is stopped, and has `cpu_s_more_than`.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Callable
from importlib.util import find_spec
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from common_parts import peers
from common_parts.options import comparison_parser
from common_parts.reference import print_machine, reference_s
from common_parts.system import SystemFailed

LIBRARIES = ("fsspec", "numpy", "pyarrow")
if not all(map(find_spec, LIBRARIES)):
    sys.exit(f"this needs libraries: .venv/bin/python -m pip install {' '.join(LIBRARIES)}")

from volume_parts import feed, lines, simulated, table, wide, words  # noqa: E402
from volume_parts.run import Figures, Run  # noqa: E402

PARTS: dict[str, tuple[Callable[[Run], Figures], tuple[str, ...]]] = {
    "wide": (wide.measure, ("wide_1000_x_spark", "wide_daemon_mb")),
    "sort": (lines.measure, ("sort_growth",)),
    "save": (lines.measure, ("save_client_mb",)),
    "words": (words.measure, ("words_5gb_worker_mb",)),
    "table": (table.measure, ("table_x_polars", "table_x_peer")),
    "feed": (feed.measure, ("loop_cpu_x_before", "daemon_cpu_x_before")),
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
    options = comparison_parser(__doc__, PARTS, PEERS, WORK_S_MAX).parse_args()
    before = print_machine()
    others = peers.available(options.peers)
    figures: Figures = {key: None for _, keys in PARTS.values() for key in keys}
    works: dict[str, Any] = {}
    status = 0
    for measure in dict.fromkeys(PARTS[part][0] for part in options.only):
        with TemporaryDirectory(prefix="peerdisco-bench-") as directory:
            run = Run(Path(directory), options.only, others, options.size, options.limit, works)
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
