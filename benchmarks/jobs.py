"""Jobs compared with the same work on Ray, Dask, Spark and in a plain Python loop.

    make bench NAME=jobs                                  all of it, up to an hour
    make bench NAME=jobs ARGS="--size 0.1 --rounds 1"     a quick look
    make bench NAME=jobs ARGS="--only sort,join --peers ray"

Every system runs in its own process, with two workers on this machine; peerdisco has three
daemons. They take turns, workload by workload, and their results must be equal. What counts is the
CPU time of all processes of a system, from the call to the result and until the system is quiet
again. Inputs are generated; those of peerdisco are in its storage before anything is measured.
A workload is repeated until its ratios are known within 5 %, or for `--rounds`; peers that are
clearly not the best drop out.

The last line is one JSON object. For each workload, `..._x_loop` is our CPU time over that of the
loop, and `..._x_peer` over that of the best peer; null where nothing was measured. `..._range` has
a ratio's confidence interval, and `known` is false in it if the rounds ran out. `worker_mb_500` is
the peak memory of a worker process that counts the words of 500 MB with the README's program.

The peers are installed in `.venv/peers` at the first run; Spark needs Java. A peer that fails at a
workload, or exceeds `--limit`, loses that figure and is started again for the next workload.
Ray's probes of cloud metadata and public addresses are turned off (`common_parts/ray_offline`).
"""

from __future__ import annotations

import json
import tempfile
from pathlib import Path
from typing import Any

from common_parts import peers
from common_parts.comparison import OURS, Question, answers, compare
from common_parts.options import comparison_parser
from common_parts.ratios import ROUNDS_MAX
from common_parts.reference import print_machine, reference_s
from common_parts.system import WORK_S_MAX
from jobs_parts import columns, data, worker_memory

LOOP = "loop"
PEERS = ("ray", "dask", "spark")
WORKS = {
    "wordcount": "wordcount",
    "wordcount_combiner": "wordcount",
    "groupby": "groupby",
    "groupby_combiner": "groupby",
    "sort": "sort",
    "join": "join",
    "pagerank": "pagerank",
}
"""Maps each workload to the equivalent workload of the plain Python loop."""
MEMORY, COLUMNS = "memory", "columns"
QUESTIONS = {
    f"{work}_x_{word}": Question(work, others)
    for work in WORKS
    for word, others in ((LOOP, [LOOP]), ("peer", PEERS))
}


def main() -> None:
    """Measure and print the results."""
    parser = comparison_parser(__doc__, [*WORKS, MEMORY, COLUMNS], PEERS, WORK_S_MAX)
    parser.add_argument("--rounds", type=int, default=ROUNDS_MAX, help="at most: %(default)s")
    parser.add_argument("--inputs", type=Path, help="a folder that keeps them for the next run")
    options = parser.parse_args()
    chosen = options.only
    before = print_machine()
    others = peers.available(options.peers)
    figures: dict[str, Any] = dict.fromkeys(("worker_mb_500", *columns.KEYS))
    with tempfile.TemporaryDirectory(prefix="peerdisco-bench-") as directory:
        folder = (options.inputs or Path(directory)) / f"inputs-{options.size:g}"
        data.make_once(folder, data.make, options.size)
        works = {work: WORKS[work] for work in WORKS if work in chosen}
        names = (LOOP, OURS, *others)
        runs = compare(
            "jobs_parts", folder, works, names, options.rounds, options.limit, QUESTIONS.values()
        )
        figures = answers(runs, QUESTIONS) | figures
        if MEMORY in chosen:
            peak = round(worker_memory.measure(folder))
            print(f"memory of a worker: {peak} MB", flush=True)
            figures["worker_mb_500"] = peak if options.size == 1 else None
        if COLUMNS in chosen:
            figures |= columns.measure(folder, options.size, options.rounds, options.limit)
    figures["reference_s"] = [before, reference_s()]
    print(json.dumps(figures))


if __name__ == "__main__":
    main()
