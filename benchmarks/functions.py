"""Compares `peerdisco.map` and the Executor with Ray, Dask, joblib and a local process pool.

    make bench NAME=functions                                  everything, up to an hour
    make bench NAME=functions ARGS="--size 0.1 --rounds 1"     a quick run

    tiny          100,000 calls of an empty function, written as each system's guide recommends.
    submit        5,000 separate `submit` calls, followed by collecting all results.
    sweep         2,000 calls that each compute for 20 ms.
    shared        200 calls that share an array of 100 MB.
    environment   100 small jobs without `packages`, 100 with `packages`, and 100 that also use
                  `wheels`. The nodes install from the index that pip or uv is configured to use.

peerdisco has three daemons with one slot each. The pool and joblib have three processes, and Ray
and Dask have two. `ray_nodes` runs Ray as three nodes with one processor each. The systems take
turns, and their results must be equal.

The last line of output is a JSON object of ratios, with null for what was not measured:

    ..._x_peer            The CPU time of all our processes, until they are idle again, divided by
                          that of Ray or Dask, whichever is lower. For `shared`, Ray has three
                          nodes.
    shared_x_single_ray   The same ratio for `shared`, against a single Ray node.
    sweep_x_local         Our wall time divided by the process pool's.
    warm_..._x_plain      The CPU time of a small job whose environment is already built, divided
                          by that of a job without an environment.

`jobs.py` explains the rounds, the confidence intervals, and how the other systems are installed.
"""

import json
import tempfile
from pathlib import Path

from common_parts import peers
from common_parts.comparison import OURS, Question, answers, compare
from common_parts.options import build_comparison_parser
from common_parts.ratios import ROUNDS_MAX, report
from common_parts.reference import print_machine, reference_s
from common_parts.system import WORK_S_MAX
from functions_parts import environment
from functions_parts.calls import SIZE_FILE

LOCAL = "local"
CLUSTERS = ("ray", "dask")
RAY_NODES = "ray_nodes"
WORKS = ("tiny", "submit", "sweep", "shared")
ENVIRONMENT = "environment"
QUESTIONS = {
    "tiny_x_peer": Question("tiny", CLUSTERS),
    "submit_x_peer": Question("submit", CLUSTERS),
    "sweep_x_local": Question("sweep", [LOCAL], "seconds"),
    "shared_x_peer": Question("shared", [RAY_NODES, "dask"]),
    "shared_x_single_ray": Question("shared", ["ray"]),
}


def main() -> None:
    """Measure and print the results."""
    parser = build_comparison_parser(
        __doc__, (*WORKS, ENVIRONMENT), (*CLUSTERS, RAY_NODES, "joblib"), WORK_S_MAX
    )
    parser.add_argument(
        "--rounds", type=int, default=ROUNDS_MAX, help="maximum number of rounds (%(default)s)"
    )
    options = parser.parse_args()
    before = print_machine()
    works = {work: "" for work in options.only if work != ENVIRONMENT}
    names = (LOCAL, OURS, *peers.available(options.peers)) if works else ()
    warm = environment.measure(options.size, options.rounds) if ENVIRONMENT in options.only else {}
    with tempfile.TemporaryDirectory(prefix="peerdisco-bench-") as directory:
        folder = Path(directory)
        (folder / SIZE_FILE).write_text(str(options.size))
        runs = compare(
            "functions_parts",
            folder,
            works,
            names,
            rounds=options.rounds,
            limit_s=options.limit,
            questions=QUESTIONS.values(),
        )
    figures = answers(runs, QUESTIONS) | {
        **report("warm_environment_x_plain", warm.get("packages")),
        **report("warm_wheels_x_plain", warm.get("wheels")),
        "reference_s": [before, reference_s()],
    }
    print(json.dumps(figures))


if __name__ == "__main__":
    main()
