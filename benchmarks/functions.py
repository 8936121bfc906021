"""`peerdisco.map` and the Executor beside Ray, Dask, joblib and a local process pool.

    make bench NAME=functions                              all of it, up to an hour
    make bench NAME=functions ARGS="--size 0.1 --rounds 1"     a quick look

    tiny      100,000 calls of a function that does nothing, as each system's guide recommends
    submit    5,000 single `submit` calls, then all results
    sweep     2,000 calls that compute for 20 ms
    shared    200 calls that share an array of 100 MB
    environment   100 small jobs each without `packages`, with them, and with `wheels` as well; the
              nodes install from the index that pip or uv is set to

peerdisco has three daemons with a slot each, the pool and joblib three processes, Ray and Dask two.
`ray_nodes` is Ray as three nodes of one processor. They take turns, and
their results must be equal.

The last line is one JSON object of ratios; null where nothing was measured. `..._x_peer` is the
CPU time of all our processes, until they are quiet again, over that of the better of Ray and Dask;
for `shared`, Ray has three nodes, and `shared_x_single_ray` is the ratio to its single one.
`sweep_x_local` is our wall time over that of the pool. `warm_..._x_plain` is the CPU time of a
small job in an environment that the nodes have over that of one without. See `jobs.py`
for rounds and ranges, and for how the peers are installed.
"""

from __future__ import annotations

import json
import tempfile
from pathlib import Path

from common_parts import peers
from common_parts.comparison import OURS, Question, answers, compare
from common_parts.options import comparison_parser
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
    parser = comparison_parser(
        __doc__, (*WORKS, ENVIRONMENT), (*CLUSTERS, RAY_NODES, "joblib"), WORK_S_MAX
    )
    parser.add_argument("--rounds", type=int, default=ROUNDS_MAX, help="at most: %(default)s")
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
            options.rounds,
            options.limit,
            QUESTIONS.values(),
        )
    figures = answers(runs, QUESTIONS) | {
        **report("warm_environment_x_plain", warm.get("packages")),
        **report("warm_wheels_x_plain", warm.get("wheels")),
        "reference_s": [before, reference_s()],
    }
    print(json.dumps(figures))


if __name__ == "__main__":
    main()
