"""Lets the systems take turns at a workload, checks their results, and computes the ratios."""

import json
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import numpy as np
from common_parts.system import SystemFailed
from inference_parts.work import download_model, read_vectors, write_images, write_texts

TEXTS = 8000
IMAGES = 20_000
TOLERANCE = 1e-4
"""Systems form different batches, and the padding of a batch changes the last digits."""

type Times = dict[str, tuple[float, float]]
"""The median wall and CPU seconds of each system."""


def measure_embedding(folder: Path, options: Any) -> dict[str, float]:
    download_model()
    source = folder / "texts.parquet"
    write_texts(source, round(TEXTS * options.size))
    times = take_turns(source, folder, ["pool", "peerdisco", *options.peers], options)
    figures = compare(times, "peerdisco", ["pool"], "embed{}_x_pool")
    return figures | compare(times, "peerdisco", options.peers, "embed{}_x_peer")


def measure_images(folder: Path, options: Any) -> dict[str, float]:
    source = prepare_images(folder, options)
    times = take_turns(source, folder, ["peerdisco", "in_place", *options.peers], options)
    figures = compare(times, "peerdisco", options.peers, "images{}_x_peer")
    return figures | compare(times, "in_place", options.peers, "in_place{}_x_peer")


def measure_embedded_images(folder: Path, options: Any) -> dict[str, float]:
    source = prepare_images(folder, options)
    times = take_turns(source, folder, ["embedded", *options.peers], options)
    return compare(times, "embedded", options.peers, "embedded{}_x_peer")


def prepare_images(folder: Path, options: Any) -> Path:
    """Return the folder of the images, and write them unless an earlier run has kept them."""
    count = round(IMAGES * options.size)
    source: Path = (options.images or folder).absolute() / str(count) / "images"
    if len(list(source.glob("*/*.jpg"))) != count:
        write_images(source, count)
    return source


def take_turns(
    source: Path,
    folder: Path,
    systems: Sequence[str],
    options: Any,
    module: str = "systems",
    tolerance: float = TOLERANCE,
) -> Times:
    """Run each system in a new process in every round. Raises SystemFailed for a wrong result."""
    times: dict[str, list[list[float]]] = {system: [] for system in systems}
    expected = None
    for turn, system in enumerate(list(systems) * options.rounds):
        target = folder / f"result-{turn}"
        command = [sys.executable, "-m", f"inference_parts.{module}", system, source, target]
        ended = subprocess.run(
            command, capture_output=True, text=True, timeout=options.limit, check=False
        )
        if ended.returncode:
            raise SystemFailed(f"{system} has failed:\n{ended.stderr}")
        vectors = read_vectors(target)
        expected = vectors if expected is None else expected
        if vectors.shape != expected.shape or not np.allclose(vectors, expected, atol=tolerance):
            raise SystemFailed(f"the results of {system} and {systems[0]} differ")
        wall_s, cpu_s = json.loads(ended.stdout.splitlines()[-1])
        times[system].append([wall_s, cpu_s])
        print(f"{source.stem:8}{system:12}{wall_s:7.1f} s, CPU {cpu_s:6.1f} s", flush=True)
    return {system: tuple(np.median(rounds, axis=0)) for system, rounds in times.items()}


def compare(times: Times, system: str, others: Sequence[str], name: str) -> dict[str, float]:
    """Return a system's wall and CPU ratios to the one of `others` with the least wall time."""
    if not others:
        return {}
    wall, cpu = np.divide(times[system], min(times[other] for other in others))
    return {name.format(""): wall, name.format("_cpu"): cpu}
