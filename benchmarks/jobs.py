"""Compares jobs with the same workloads on Ray, Dask and Spark, and in a plain Python loop.

    make bench NAME=jobs                                  everything, up to three hours
    make bench NAME=jobs ARGS="--size 0.1 --rounds 1"     a quick run
    make bench NAME=jobs ARGS="--only sort,join --peers ray"

Every system runs in its own process. The peers have two workers on this machine, and peerdisco has
three daemons with one slot each. The systems take turns for each workload, and their results must
be equal. The cost is the CPU time of all processes of a system, from the call until the result has
arrived and the system is idle again. The inputs are generated, and peerdisco stores its inputs
before anything is measured.

The programs do equal work in four partitions. The exception is `wordcount`, which compares the
README's program with the peers' program that combines. Each input takes the plain loop about ten
seconds, except that of `small`, which is a short `groupby_combiner`.

A workload is repeated until its ratios are precise to within 5 %, or at most `--rounds` times.
Other systems (peers) that are clearly not the best are not repeated.

The last line of output is a JSON object, with null for what was not measured:

    ..._x_loop      Our CPU time for a workload, divided by the plain loop's.
    ..._x_peer      Our CPU time for a workload, divided by the best peer's.
    ..._x_peer_wall The same ratio of wall times.
    ..._range       A ratio's confidence interval. Its `known` is false if the rounds ran out.
    worker_mb_500   The peak memory of a worker that runs the README's word count on 500 MB.

The first run installs the peers in `.venv/peers`. Spark needs Java. If a peer fails or exceeds
`--limit`, it has no figure for that workload, and is restarted for the next workload. Ray's probes
of cloud metadata and public addresses are turned off (`common_parts/ray_offline`).
"""

import json
import tempfile
from pathlib import Path
from typing import Any

from common_parts import peers
from common_parts.comparison import OURS, Question, answers, compare
from common_parts.options import build_comparison_parser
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
    "small": "small",
    "sort": "sort",
    "join": "join",
    "pagerank": "pagerank",
}
"""Maps each workload to the equivalent workload of the plain Python loop."""
MEMORY = "memory"
COLUMNS = "columns"
QUESTIONS = {
    key: question
    for work in WORKS
    for key, question in {
        f"{work}_x_loop": Question(work, [LOOP]),
        f"{work}_x_peer": Question(work, PEERS),
        f"{work}_x_peer_wall": Question(work, PEERS, "seconds"),
    }.items()
}


def main() -> None:
    """Measure and print the results."""
    parser = build_comparison_parser(__doc__, [*WORKS, MEMORY, COLUMNS], PEERS, WORK_S_MAX)
    parser.add_argument(
        "--rounds", type=int, default=ROUNDS_MAX, help="maximum number of rounds (%(default)s)"
    )
    parser.add_argument("--inputs", type=Path, help="a folder that caches the generated inputs")
    options = parser.parse_args()
    chosen = options.only
    before = print_machine()
    others = peers.available(options.peers)
    figures: dict[str, Any] = dict.fromkeys(("worker_mb_500", *columns.KEYS))
    with tempfile.TemporaryDirectory(prefix="peerdisco-bench-") as directory:
        folder = (options.inputs or Path(directory)) / f"jobs-{options.size:g}"
        data.make_once(folder, data.make_enlarged, options.size)
        works = {work: WORKS[work] for work in WORKS if work in chosen}
        names = (LOOP, OURS, *others)
        runs = compare(
            "jobs_parts",
            folder,
            works,
            names,
            rounds=options.rounds,
            limit_s=options.limit,
            questions=QUESTIONS.values(),
        )
        figures = answers(runs, QUESTIONS) | figures
        if MEMORY in chosen:
            peak = round(worker_memory.measure(options.size))
            print(f"peak memory of a worker: {peak} MB", flush=True)
            figures["worker_mb_500"] = peak if options.size == 1 else None
        if COLUMNS in chosen:
            figures |= columns.measure(folder, options.size, options.rounds, options.limit)
    figures["reference_s"] = [before, reference_s()]
    print(json.dumps(figures))


if __name__ == "__main__":
    main()
