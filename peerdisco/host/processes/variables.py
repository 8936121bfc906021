"""Builds the environment variables of workers and of the node's other Python subprocesses."""

import os
from collections.abc import Mapping
from pathlib import Path

from peerdisco.worker.process.allocators import allocator_variables

MATHS_THREADS = (
    "OMP_NUM_THREADS",
    "OPENBLAS_NUM_THREADS",
    "MKL_NUM_THREADS",
    "POLARS_MAX_THREADS",
)
"""These variables default to 1, because a task without `cpus` has one slot. A library that starts
a thread per core on import would use the cores of all other slots, and could not be forked."""


def worker_variables(
    environment: Path | None = None, inherited: Mapping[str, str] = os.environ
) -> dict[str, str]:
    """Return environment variables with which a subprocess imports the node's own peerdisco.

    The result is based on the variables in `inherited`. If the folder of a virtual `environment` is
    given, that environment is activated. It has its own copy of peerdisco, so the node's Python
    paths are removed.
    """
    source_root = str(Path(__file__).parents[3])
    inherited_paths = inherited.get("PYTHONPATH", "").split(os.pathsep)
    paths = [source_root, *(path for path in inherited_paths if path and path != source_root)]
    variables = {
        **dict.fromkeys(MATHS_THREADS, "1"),
        **allocator_variables(),
        **inherited,
        "PYTHONPATH": os.pathsep.join(paths),
        # A partition function may call `hash`, which must agree for a string in every worker.
        "PYTHONHASHSEED": "0",
    }
    if environment is not None:
        for name in ("PYTHONPATH", "PYTHONHOME", "PYTHONPYCACHEPREFIX"):
            variables.pop(name, None)
        variables["PATH"] = os.pathsep.join(
            [str(environment / "bin"), *os.get_exec_path(inherited)]
        )
        variables["VIRTUAL_ENV"] = str(environment)
    return variables
