"""Measures the CPU time of storing one gigabyte with three replicas, on three daemons."""

import argparse
import tempfile
from pathlib import Path

from ddfs import GIB, MIB, REPLICAS, measure_on_daemons

MEGABYTES = 954


def measure() -> dict[str, object]:
    """Run the upload part of `make bench NAME=ddfs`, and return its CPU seconds per gigabyte."""
    options = argparse.Namespace(repeat=1, megabytes=MEGABYTES)
    with tempfile.TemporaryDirectory() as root:
        figures = measure_on_daemons(Path(root), ["put"], options)
    per_gib = figures["put_cpu_s_per_gib"]
    assert per_gib is not None
    return {"put_gb_cpu_s": round(per_gib * REPLICAS * MEGABYTES * MIB / GIB, 2)}
