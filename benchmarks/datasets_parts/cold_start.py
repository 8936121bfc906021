"""Measures the CPU time of a whole program that runs the README's query without a cluster."""

import os
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from common_parts.peers import build_environment
from common_parts.system import START_S_MAX, SystemFailed

PROGRAM = """
from peerdisco import read

orders = read("{data}/orders/*.parquet").filter("amount > 10")
sales = orders.join(read("{data}/customers.csv"), on="customer")
sales.group_by("city").agg(total="sum(amount)").sort("total desc").write("cities.csv")
"""
EXPECTED = ["city,total", "Lima,30", "Oslo,20"]
_MEASURE = """
import contextlib, ctypes, os, subprocess, sys

ctypes.CDLL(None).prctl(36, 1)  # PR_SET_CHILD_SUBREAPER, to count orphaned processes too.
subprocess.run([sys.executable, "program.py"], check=True, capture_output=True)
with contextlib.suppress(ChildProcessError):
    while True:
        os.wait()
print(os.times().children_user + os.times().children_system)
"""


def time_program(data: Path) -> float:
    """Run the program, and return the CPU time of all processes."""
    variables = {key: value for key, value in os.environ.items() if key != "PEERDISCO"}
    variables |= build_environment() | {"PYTHONPATH": ""}
    with TemporaryDirectory() as folder:
        Path(folder, "program.py").write_text(PROGRAM.format(data=data))
        printed = subprocess.check_output(
            [sys.executable, "-c", _MEASURE],
            cwd=folder,
            env=variables | {"HOME": folder},
            timeout=START_S_MAX,
        )
        if Path(folder, "cities.csv").read_text().split() != EXPECTED:
            raise SystemFailed("the program without a cluster has written a wrong result")
    return float(printed)
