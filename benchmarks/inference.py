"""Measures models and other slow functions in datasets, beside Daft and Ray Data.

    make bench NAME=inference                       all parts but `gpu`, about 25 minutes
    make bench NAME=inference ARGS="--size 0.02"    a quick run
    make bench NAME=inference ARGS="--only images,embedded --peers daft"
    make bench NAME=inference ARGS="--only gpu"     the part that needs a real GPU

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
    overlap_x_ideal   The wall time to decode images, pass them to a stand-in for a GPU that sleeps
                      25 ms in each call, and write the result, divided by the slowest step's time.
    gpu_images_x_plain, gpu_texts_x_plain
                      The wall time to embed images with ViT-B/16 or texts with BERT-base on a GPU,
                      divided by that of a plain PyTorch program.
    gpu_images_x_peer, gpu_texts_x_peer
                      The same times, divided by those of the faster peer.

The ratios to other systems are also reported for CPU time, as in `embed_cpu_x_pool`.
"""

import json
import os
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from common_parts import peers
from common_parts.options import build_comparison_parser
from common_parts.reference import print_machine

PARTS = ("embed", "images", "embedded", "sleep", "resume", "next_day", "node_loss", "overlap")
NEED_LIBRARIES = {"embed", "images", "embedded", "node_loss", "gpu"}
WITHOUT_TELEMETRY = {
    "DAFT_ANALYTICS_ENABLED": "0",
    "DO_NOT_TRACK": "1",
    "HF_HUB_DISABLE_TELEMETRY": "1",
    "HF_HUB_DISABLE_UPDATE_CHECK": "1",
    "ORT_DISABLE_TELEMETRY": "1",
}
RESTARTED = "BENCH_RESTARTED"


def restart_with_libraries(environment: str) -> None:
    """Replace this process with one in the environment that has the model and the peers."""
    python = peers.python(environment)
    variables = peers.build_environment(paths=[peers.REPOSITORY / "examples"]) | WITHOUT_TELEMETRY
    os.execve(python, [str(python), *sys.argv], os.environ | variables | {RESTARTED: "1"})


def main() -> None:
    parser = build_comparison_parser(__doc__, (*PARTS, "gpu"), ("daft", "ray"), limit_s=600)
    parser.set_defaults(only=",".join(PARTS))
    parser.add_argument("--rounds", type=int, default=3, help="turns of each system (%(default)s)")
    parser.add_argument("--images", type=Path, help="a folder that keeps the images between runs")
    options = parser.parse_args()
    needs_gpu = "gpu" in options.only
    if needs_gpu and len(options.only) > 1:
        parser.error("the part gpu has its own libraries, so run it alone")
    if NEED_LIBRARIES.intersection(options.only) and RESTARTED not in os.environ:
        restart_with_libraries("gpu" if needs_gpu else "inference")
    from inference_parts import comparing, gpu, scheduling

    measures = {
        "embed": comparing.measure_embedding,
        "images": comparing.measure_images,
        "embedded": comparing.measure_embedded_images,
        "sleep": scheduling.measure_sleeping,
        "resume": scheduling.measure_resuming,
        "next_day": scheduling.measure_next_day,
        "node_loss": scheduling.measure_node_loss,
        "overlap": gpu.measure_overlap,
        "gpu": gpu.measure_real_gpu,
    }
    figures = {"reference_s": print_machine()}
    for part in options.only:
        with TemporaryDirectory(prefix="peerdisco-bench-") as folder:
            figures |= measures[part](Path(folder), options)
    print(json.dumps({name: round(value, 4) for name, value in figures.items()}))


if __name__ == "__main__":
    main()
