"""Measures how busy a query keeps a GPU, with a stand-in and with real models."""

import os
import time
from pathlib import Path
from typing import Any
from unittest.mock import patch

import numpy as np
from common_parts.system import SystemFailed
from inference_parts import gpu_work
from inference_parts.comparing import compare, take_turns
from inference_parts.work import read_vectors
from pyarrow import parquet

import peerdisco
from peerdisco.demo.nodes import daemons

IMAGES = 8192
TEXTS = 100_000
STAND_IN_CALLS = 1200
STAND_IN_ROWS = 4
"""Decoding this many images takes less time than a call, even on one slow core."""
DECODING_SLOTS = 2
TOLERANCE = 0.1
"""In bfloat16, a batch of another size changes a vector's second digit."""


def measure_overlap(folder: Path, options: Any) -> dict[str, float]:
    """Decode images, pass them to a stand-in for a GPU, and write its vectors."""
    calls = max(1, round(STAND_IN_CALLS * options.size))
    source, target = folder / "images", folder / "vectors"
    gpu_work.write_images(source, calls * STAND_IN_ROWS)
    batching = {"rows": STAND_IN_ROWS, "format": "numpy", "parallel": True}
    with (
        patch.dict(os.environ, CUDA_VISIBLE_DEVICES="0"),  # The node believes that it has a GPU.
        daemons(folder / "nodes", 1, ("--slots", str(DECODING_SLOTS + 1))) as (node,),
    ):
        read = peerdisco.read  # This imports the dataset package before the timing begins.
        began = time.monotonic()
        rows = read(source.as_uri(), peer=node.http).map_batches(gpu_work.decode, **batching)
        rows = rows.map_batches(peerdisco.per_process(gpu_work.StandIn), gpus=1, **batching)
        rows.write(target.as_uri())
        elapsed_s = time.monotonic() - began
    batches = parquet.read_table(source).to_batches(STAND_IN_ROWS)
    began = time.monotonic()
    images = (gpu_work.decode(batch.to_pydict())["value"] for batch in batches)
    expected = np.concatenate([pixels[:, 0].reshape(len(pixels), -1).copy() for pixels in images])
    decoding_s = (time.monotonic() - began) / DECODING_SLOTS
    if not np.array_equal(read_vectors(target), expected):
        raise SystemFailed("the query has returned wrong rows")
    return {"overlap_x_ideal": elapsed_s / max(calls * gpu_work.STAND_IN_S, decoding_s)}


def measure_real_gpu(folder: Path, options: Any) -> dict[str, float]:
    gpu_work.write_images(folder / "images", round(IMAGES * options.size))
    gpu_work.write_texts(folder / "texts", round(TEXTS * options.size))
    systems = ["plain", "peerdisco", *options.peers]
    figures: dict[str, float] = {}
    for kind in ("images", "texts"):
        (results := folder / f"from-{kind}").mkdir()
        times = take_turns(folder / kind, results, systems, options, "gpu_systems", TOLERANCE)
        figures |= compare(times, "peerdisco", ["plain"], f"gpu_{kind}{{}}_x_plain")
        figures |= compare(times, "peerdisco", options.peers, f"gpu_{kind}{{}}_x_peer")
    return figures
