"""Finds the job in a Python file or module: a Job class, or functions and a pipeline.

Programs that were written for Disco run, too: their imports of `disco` find `peerdisco.disco`.
"""

import importlib.util
import os
import sys
import traceback
from collections.abc import Container
from pathlib import Path
from types import ModuleType
from typing import Any

from peerdisco.cli.output import warnings_printed
from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadInput, BadJob
from peerdisco.client.job import Job
from peerdisco.client.jobs.planning import options_in, warn_of_ignored
from peerdisco.foreign.packs import is_disco_pack
from peerdisco.program.disco_imports import install
from peerdisco.spec.job_options import OPTIONS, Source
from peerdisco_common.terminal import unguarded_terminal


def load(
    program: str, name: str | None, cluster: Cluster, given: Container[str] = ()
) -> tuple[Job, dict[str, Any]]:
    """Import a program, and return the job that it defines, without running the job.

    The result is a pair of the job and the program's arguments for `Job.run`.

    A program is `FILE.py`, `FILE.py:CLASS` or `MODULE.CLASS`. `given` are the options on the
    command line. Raises BadJob.
    """
    install()
    path, _, class_name = program.partition(":")
    if path.endswith(".py"):
        module = _import(Path(path))
    else:
        path, _, class_name = program.rpartition(".")
        module = _import_by_name(path, program)
    if class_name:
        job_class: Any = getattr(module, class_name, None)
        if not (isinstance(job_class, type) and issubclass(job_class, Job)):
            raise BadJob(f"{path} has no Job class named {class_name}")
        return job_class(name, cluster), {}
    classes = [
        value
        for value in vars(module).values()
        if isinstance(value, type)
        and issubclass(value, Job)
        and value.__module__ == module.__name__
    ]
    if len(classes) == 1:
        return classes[0](name, cluster), {}
    if classes:
        names = ", ".join(kind.__name__ for kind in classes)
        raise BadJob(
            f"{path} has several Job classes ({names}); choose one, as in "
            f"{path}:{classes[0].__name__}"
        )
    with warnings_printed():
        warn_of_ignored(module, given)
    return _from_functions(module, name, cluster)


def file_of(program: str) -> str:
    """Return the path of the source file of a program that `load` has imported."""
    path = program.partition(":")[0]
    return path if path.endswith(".py") else str(sys.modules[program.rpartition(".")[0]].__file__)


def load_pack(program: str) -> bytes | None:
    """Read a Disco job pack from a file, or from standard input if `program` is `-`.

    Returns None if the file is not a job pack.
    """
    if program == "-":
        data = b"" if sys.stdin.isatty() else sys.stdin.buffer.read()
        if not is_disco_pack(data):
            raise BadJob(
                "standard input has no job pack: name a PROGRAM, or pipe in a Disco job pack"
            )
        return data
    path = Path(program)
    if path.suffix == ".py" or not path.is_file():
        return None
    data = path.read_bytes()
    return data if is_disco_pack(data) else None


def load_function(text: str) -> Any:
    """Import `module:function` or `module.function`, also from the current directory."""
    install()
    module, colon, name = text.partition(":")
    if not colon:
        module, _, name = text.rpartition(".")
    if os.getcwd() not in sys.path:
        sys.path.insert(0, os.getcwd())
    try:
        return getattr(importlib.import_module(module), name)
    except (ImportError, AttributeError, ValueError) as error:
        raise BadInput(f"cannot load function {text}: {error}; use MODULE:FUNCTION") from error


def _import(path: Path) -> ModuleType:
    """Import a file under its own name, as `python -m` would from its directory."""
    spec = importlib.util.spec_from_file_location(path.stem, path)
    if path.suffix != ".py" or spec is None or spec.loader is None or not path.is_file():
        raise BadJob(f"{path} is not a Python file on this machine")
    sys.path.insert(0, str(path.parent.absolute()))
    module = importlib.util.module_from_spec(spec)
    sys.modules[path.stem] = module
    try:
        with unguarded_terminal():
            spec.loader.exec_module(module)
    except Exception as error:
        del sys.modules[path.stem]
        raise BadJob(
            f"cannot import {path}:\n{_traceback_in(error, module)}{_advice(error)}"
        ) from error
    return module


def _import_by_name(name: str, program: str) -> ModuleType:
    """Import a module from the working directory, or from where Python finds it."""
    sys.path.insert(0, os.getcwd())
    try:
        if name and importlib.util.find_spec(name) is not None:
            with unguarded_terminal():
                return importlib.import_module(name)
    except ModuleNotFoundError as error:
        if not name.startswith(error.name or "?"):
            raise BadJob(f"cannot import {name}: {error}{_advice(error)}") from error
    except Exception as error:
        raise BadJob(f"cannot import {name}:\n{traceback.format_exc().rstrip()}") from error
    raise BadJob(
        f"{program} is neither a Python file on this machine nor a class in a module: use "
        "FILE.py, FILE.py:CLASS or MODULE.CLASS"
    )


def _advice(error: Exception) -> str:
    if not isinstance(error, ModuleNotFoundError) or not error.name:
        return ""
    return (
        f"\nThe file is imported on this machine first, and --packages affects only the nodes. "
        f"Install {error.name.partition('.')[0]} here (or for one command, by `uv run --with`), or "
        "import it inside the functions that use it."
    )


def _traceback_in(error: Exception, module: ModuleType) -> str:
    """Format a traceback, starting at the module's first frame to hide the import machinery."""
    trace = error.__traceback__
    while trace is not None and trace.tb_frame.f_code.co_filename != module.__file__:
        trace = trace.tb_next
    return "".join(traceback.format_exception(type(error), error, trace)).rstrip()


def _from_functions(
    module: ModuleType, name: str | None, cluster: Cluster
) -> tuple[Job, dict[str, Any]]:
    options = options_in(module, Source.MODULE, {})
    if not {"map", "reduce", "pipeline"} & options.keys():
        raise BadJob(
            f"{module.__file__} has neither a Job class nor functions map and reduce. The file "
            'was imported, so any code outside `if __name__ == "__main__":` has run'
        )
    if "pipeline" in options:  # map and reduce may be functions of its stages
        options = {key: value for key, value in options.items() if not OPTIONS[key].stage}
    return Job(name or module.__name__.replace(".", "_"), cluster), options
