"""The `sort` and `save` parts of the volume benchmark, which use random lines of 100 bytes.

The lines are stored once. They are then sorted, and saved to a file by the client.
"""

import shutil
from pathlib import Path

import numpy as np
from common_parts.system import System
from common_parts.trial import usually
from volume_parts.checks import ODD, Digest, digest, read_batches, to_byte_matrix
from volume_parts.run import Figures, Run, divide, format_figures

LINES = 1_000_000
"""The number of lines in one file."""
LINE_BYTES = 100
KEY_BYTES = 10
SMALL_FILES = usually(5, trial=1)
LARGE_FILES = usually(50, trial=2)
SAVED_FILES = usually(30, trial=2)
WEIGHTS = np.cumprod(np.full(LINE_BYTES // 4, ODD))


def measure(run: Run) -> Figures:
    """Run the `sort` and `save` benchmarks, if selected, and return their measurements."""
    digests = write(run, LARGE_FILES if "sort" in run.parts else SAVED_FILES)
    figures: Figures = {}
    with run.system() as system:
        stored = run.measure("store lines", system, "chunk")
        shutil.rmtree(run.input)
        if "sort" in run.parts:
            figures |= _sort(run, system, digests, stored)
        if "save" in run.parts:
            expected = sum(digests[:SAVED_FILES], Digest())
            system.do(f"pairs {SAVED_FILES}")
            saved = run.measure("save", system, "save", lambda _: read(run.output)[0] == expected)
            figures["save_client_mb"] = saved["client_mb"]
    return figures


def _sort(run: Run, system: System, digests: list[Digest], stored: Figures) -> Figures:
    """Compare the cost per byte of a small sort and a large sort.

    The cost of the large sort is also broken down by stage.
    """

    def sort(label: str, files: int) -> Figures:
        expected = sum(digests[:files], Digest()), True
        return run.measure(label, system, f"sort {files}", lambda _: read(run.output) == expected)

    # Warm up, since one-time costs would inflate the small sort and so hide the growth.
    sort("sort first", 1)
    system.do("purge")
    small = sort("sort small", SMALL_FILES)
    system.do("purge")
    large = sort("sort large", LARGE_FILES)
    stages = system.do("stages")["summary"]
    system.do("purge")

    input_mb = LARGE_FILES * run.scaled(LINES) * LINE_BYTES / 1e6
    cpu_s = {name: used for name, used, _ in stages}
    cpu_s |= {"daemons": large["daemon_cpu_s"], "client": large["client_cpu_s"]}
    cpu_s |= {"other": large["cpu_s"] - sum(cpu_s.values()), "all": large["cpu_s"]}
    disk_mb = {
        "input_with_replicas": stored["disk_mb"],
        **{f"{name}_output": written / 1e6 for name, _, written in stages[:-1]},
        "output": large["output_mb"],
        "job_peak": large["disk_mb"],
    }
    costs = {
        "sort_cpu_s_per_gb": {key: divide(used, input_mb / 1000) for key, used in cpu_s.items()},
        "sort_disk_per_byte": {key: divide(used, input_mb) for key, used in disk_mb.items()},
    }
    for key, figures in costs.items():
        print(f"{key:22}{format_figures(figures)}", flush=True)
    growth = divide(large["cpu_s"] / LARGE_FILES, small["cpu_s"] / SMALL_FILES)
    return {"sort_growth": growth, **costs}


def write(run: Run, files: int) -> list[Digest]:
    """Write the input files, and return the digest of each file."""
    rng = np.random.default_rng(1)
    digests = []
    for number in range(files):
        lines = rng.integers(ord("a"), ord("z") + 1, (run.scaled(LINES), LINE_BYTES), np.uint8)
        lines[:, -1] = ord("\n")
        lines.tofile(run.new_input(number, ".txt"))
        digests.append(_digest(lines))
    return digests


def read(folder: Path) -> tuple[Digest, bool]:
    """Return the digest of the output's key-value pairs, and whether their keys are sorted."""
    total = Digest()
    is_sorted = True
    last = b""
    for keys, values in read_batches(folder, "key", "value"):
        starts = to_byte_matrix(keys, KEY_BYTES)
        total += _digest(np.hstack([starts, to_byte_matrix(values, LINE_BYTES - KEY_BYTES)]))
        texts = starts.view(f"S{KEY_BYTES}").ravel()
        is_sorted &= bool(last <= texts[0] and (texts[:-1] <= texts[1:]).all())
        last = texts[-1]
    return total, is_sorted


def _digest(lines: np.ndarray) -> Digest:
    return digest(np.einsum("ij,j->i", lines.view(np.uint32), WEIGHTS))
