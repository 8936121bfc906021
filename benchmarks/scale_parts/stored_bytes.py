"""The cost of a gigabyte at three copies, on three daemons."""

from __future__ import annotations

import argparse
import tempfile
from pathlib import Path

from ddfs import GIB, MIB, REPLICAS, on_daemons

MEGABYTES = 954


def measure() -> dict[str, object]:
    """By the same means as `make bench NAME=ddfs`."""
    options = argparse.Namespace(repeat=1, megabytes=MEGABYTES)
    with tempfile.TemporaryDirectory() as root:
        found = on_daemons(Path(root), ["put"], options)
    per_gib = found["put_cpu_s_per_gib"]
    assert per_gib is not None
    return {"put_gb_cpu_s": round(per_gib * REPLICAS * MEGABYTES * MIB / GIB, 2)}
