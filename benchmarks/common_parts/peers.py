"""The interpreters of the systems that peerdisco is compared with, in separate environments."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tomllib
import venv
from collections.abc import Iterable, Sequence
from pathlib import Path

REPOSITORY = Path(__file__).parents[2]
FOLDER = REPOSITORY / ".venv" / "peers"
GROUP = "bench"
PACKAGES = {
    "ray": "ray",
    "ray_nodes": "ray",
    "dask": "distributed",
    "spark": "pyspark",
    "sail": "pysail",
    "polars": "polars",
    "joblib": "joblib",
}
"""The modules of the systems."""
APART = ("sail",)
"""Systems whose packages conflict with the others'. Each has its own folder and group."""


def python(system: str) -> Path:
    """A system's interpreter, with its group's packages installed on first use.

    What cannot be installed for this Python or without a network is left out.
    """
    ending = f"-{system}" if system in APART else ""
    folder = FOLDER.with_name(FOLDER.name + ending)
    program = folder / "bin" / "python"
    if not program.exists():
        what = system if ending else "Ray, Dask, Spark and others"
        print(f"installing {what} in {folder}: a few minutes, only once", flush=True)
        venv.create(folder, with_pip=True)
        with (REPOSITORY / "pyproject.toml").open("rb") as file:
            requirements = tomllib.load(file)["dependency-groups"][GROUP + ending]
        for requirement in requirements:
            # Compiled now: Ray gives its processes a fixed time to start.
            command = [program, "-m", "pip", "install", "-q", requirement]
            subprocess.run(command, stdout=sys.stderr, check=False)
    return program


def build_environment(address: str = "127.0.0.1", paths: Sequence[Path] = ()) -> dict[str, str]:
    """Return the variables for any system's processes on the machine with this address.

    They keep Ray from contacting anything outside the benchmark. Modules in `paths` take the place
    of installed ones.
    """
    here = Path(__file__).parent
    return {
        "BENCH_ADDRESS": address,
        "PYTHONDONTWRITEBYTECODE": "",  # or each process would compile its libraries again
        "PYTHONPATH": os.pathsep.join(map(str, [here / "ray_offline", here.parent, *paths])),
        "PYTHONSAFEPATH": "1",  # or the working directory would come before the paths
        "RAY_USAGE_STATS_ENABLED": "0",
    }


def available(systems: Iterable[str]) -> list[str]:
    """Those that can run; prints why the others cannot."""
    found = []
    for system in systems:
        if reason := _why_not(system):
            print(f"without {system}: {reason}", flush=True)
        else:
            found.append(system)
    return found


def _why_not(system: str) -> str:
    """Why a peer cannot run; empty if it can."""
    if system == "spark" and shutil.which("java") is None:
        return "there is no Java"
    command = [python(system), "-c", f"import {PACKAGES[system]}"]
    environment = os.environ | build_environment()
    if subprocess.run(command, capture_output=True, check=False, env=environment).returncode:
        return f"{PACKAGES[system]} cannot be imported by {python(system)}"
    return ""
