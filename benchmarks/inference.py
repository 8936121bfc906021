"""Measures models and other slow functions in datasets, beside Daft and Ray Data.

    make bench NAME=inference                       everything, about 25 minutes
    make bench NAME=inference ARGS="--size 0.02"    a quick run
    make bench NAME=inference ARGS="--only images,embedded --peers daft"

The first run installs the other systems and downloads MiniLM (90 MB). The last line of output is a
JSON object with these figures:

    embed_x_pool      The wall time to embed the texts of one Parquet file, divided by that of a
                      pool of two processes.
    embed_x_peer      The same time, divided by that of the faster of Daft and Ray Data.
    images_x_peer     The wall time to decode and resize 20,000 small JPEG files in batches, divided
                      by that of the faster peer. The client uploads the folder first.
    in_place_x_peer   The same with a list of `file://` URLs, which the node reads in place.
    embedded_x_peer   The same without a cluster, which is how Daft runs here. The time includes the
                      start of the embedded node.
    sleep_x_ideal     The wall time of a minute of sleeping calls on 48 slots, divided by a minute.
    repeated_share    The fraction of calls that are repeated after a kill at 80% and `resume`.
    next_day_share    The fraction of calls that `cache=True` makes after a new folder adds 1%.
    wrong_vectors     The vectors that differ from a plain loop's, if one of three nodes is killed.
    lost_share        The fraction of calls that this loss repeats.

The ratios to other systems are also reported for CPU time, as in `embed_cpu_x_pool`.
"""

from __future__ import annotations

import json
import os
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from common_parts import peers
from common_parts.options import build_comparison_parser
from common_parts.reference import print_machine

PARTS = ("embed", "images", "embedded", "sleep", "resume", "next_day", "node_loss")
NEED_LIBRARIES = {"embed", "images", "embedded", "node_loss"}
WITHOUT_TELEMETRY = {
    "DAFT_ANALYTICS_ENABLED": "0",
    "DO_NOT_TRACK": "1",
    "HF_HUB_DISABLE_TELEMETRY": "1",
    "HF_HUB_DISABLE_UPDATE_CHECK": "1",
    "ORT_DISABLE_TELEMETRY": "1",
}
RESTARTED = "BENCH_RESTARTED"


def restart_with_libraries() -> None:
    """Replace this process with one in the environment that has the model and the peers."""
    python = peers.python("inference")
    variables = peers.build_environment(paths=[peers.REPOSITORY / "examples"]) | WITHOUT_TELEMETRY
    os.execve(python, [str(python), *sys.argv], os.environ | variables | {RESTARTED: "1"})


def main() -> None:
    parser = build_comparison_parser(__doc__, PARTS, ("daft", "ray"), limit_s=600)
    parser.add_argument("--rounds", type=int, default=3, help="turns of each system (%(default)s)")
    parser.add_argument("--images", type=Path, help="a folder that keeps the images between runs")
    options = parser.parse_args()
    if NEED_LIBRARIES.intersection(options.only) and RESTARTED not in os.environ:
        restart_with_libraries()
    from inference_parts import comparing, scheduling

    measures = {
        "embed": comparing.measure_embedding,
        "images": comparing.measure_images,
        "embedded": comparing.measure_embedded_images,
        "sleep": scheduling.measure_sleeping,
        "resume": scheduling.measure_resuming,
        "next_day": scheduling.measure_next_day,
        "node_loss": scheduling.measure_node_loss,
    }
    figures = {"reference_s": print_machine()}
    for part in options.only:
        with TemporaryDirectory(prefix="peerdisco-bench-") as folder:
            figures |= measures[part](Path(folder), options)
    print(json.dumps({name: round(value, 4) for name, value in figures.items()}))


if __name__ == "__main__":
    main()
