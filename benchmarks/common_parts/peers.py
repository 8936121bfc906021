"""Installs the systems that peerdisco is compared with (its peers) in virtual environments."""

import os
import shutil
import subprocess
import sys
import tomllib
import venv
from collections.abc import Iterable, Sequence
from functools import cache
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
    "sail_local": "pysail",
    "polars": "polars",
    "joblib": "joblib",
    "pysyncobj": "pysyncobj",
}
"""The module to import in order to check that each system is installed."""
ISOLATED = ("sail", "inference", "gpu", "pysyncobj")
"""The systems and benchmarks that have a virtual environment of their own."""
INSTALLED = "installed.txt"
"""The file in which an environment lists its requirements, once all of them are installed."""


def python(system: str) -> Path:
    """Return the path of the Python interpreter for a system, installing its packages on first use.

    Packages that cannot be installed, for this Python version or without a network, are skipped.
    The next run of a benchmark tries them again.
    """
    system = system.removesuffix("_local")
    return _prepare_environment(f"-{system}" if system in ISOLATED else "")


@cache
def _prepare_environment(suffix: str) -> Path:
    """Install a dependency group, unless it is complete and unchanged. Return the interpreter."""
    folder = FOLDER.with_name(FOLDER.name + suffix)
    program = folder / "bin" / "python"
    with (REPOSITORY / "pyproject.toml").open("rb") as file:
        requirements = tomllib.load(file)["dependency-groups"][GROUP + suffix]
    if suffix in ("-inference", "-gpu"):  # peerdisco's workers need the model's libraries too.
        requirements.append(f"--editable={REPOSITORY}[data]")
    record = folder / INSTALLED
    if record.exists() and record.read_text().splitlines() == requirements:
        return program
    venv.create(folder, with_pip=True)
    is_complete = True
    for requirement in requirements:
        print(f"installing {requirement} in {folder}", flush=True)
        # pip compiles the modules now, because Ray gives its processes a fixed time to start.
        command = [program, "-m", "pip", "install", "-q", requirement]
        if subprocess.run(command, stdout=sys.stderr, check=False).returncode:
            is_complete = False
    if is_complete:
        record.write_text("\n".join(requirements))
    return program


def build_environment(address: str = "127.0.0.1", paths: Sequence[Path] = ()) -> dict[str, str]:
    """Return the environment variables for a system's processes on the machine at `address`.

    The variables keep Ray from contacting anything outside the benchmark. Modules in `paths` take
    precedence over installed modules.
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
    """Return the systems that can run here, and print why each of the others cannot."""
    usable = []
    for system in systems:
        if reason := _find_obstacle(system):
            print(f"skipping {system}: {reason}", flush=True)
        else:
            usable.append(system)
    return usable


def _find_obstacle(system: str) -> str:
    """Return the reason why a system cannot run here, or "" if it can."""
    if system == "spark" and shutil.which("java") is None:
        return "Java is not installed; run `apt-get install default-jre-headless`"
    command = [python(system), "-c", f"import {PACKAGES[system]}"]
    environment = os.environ | build_environment()
    if subprocess.run(command, capture_output=True, check=False, env=environment).returncode:
        return f"{PACKAGES[system]} cannot be imported by {python(system)}"
    return ""
