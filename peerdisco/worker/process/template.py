"""The template process of a job, which loads the job's functions once and forks its tasks.

The first task process of a job has no template, since most small jobs need no second process.

After some imports forking is unsafe: they have started threads, whose locks would stay held in the
child, or they use a GPU. Then the template reports this and exits, and the job's tasks start in
fresh interpreters.
"""

import gc
import importlib
import os
import socket
import sys
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from types import FunctionType
from typing import NoReturn

from peerdisco.program.bytecode import import_statements, walk_code
from peerdisco.worker.loading import FunctionCache
from peerdisco.worker.process.children import Children
from peerdisco.worker.process.environment import set_variables
from peerdisco.worker.process.handover import Descriptors, ProcessRequest, receive, report_status
from peerdisco.worker.process.program import ProgramCache
from peerdisco.worker.process.task import redirect_output, run_tasks
from peerdisco.worker.program.definitions import Definitions

IDLE_S = 20.0
"""A template without tasks exits after this time; its job may have ended without notice."""

HARMLESS_THREADS = frozenset({"jemalloc_bg_thd", "polars-ooc-clea"})
"""Threads that pyarrow and polars start when they are imported, and that a child can do without.

jemalloc starts its own again, and that of polars removes files of processes that are gone."""


ENVIRONMENT_NAMES = frozenset({"environ", "environb", "putenv", "unsetenv"})

IMPORTED_AT_FIRST_USE = {"pyarrow.compute": "pyarrow.acero"}
"""Libraries whose first use imports another one, which is slow to load."""


def run_template(root: Path, control: socket.socket, request: ProcessRequest) -> NoReturn:
    """Load a job's functions, and fork a task process for each request."""
    first = receive(control)
    if first is None or first[1] is None:
        os._exit(0)
    set_variables(request.variables)
    functions = ProgramCache(root)
    # What the imports print belongs to the task that comes first.
    redirect_output(os.dup(first[1].output))
    prepared = functions.prepare(request.pack, request.path, request.stage)
    if prepared is not None and isinstance(prepared.loader, Definitions):
        _preload_imports(prepared.loader.functions)
    if reason := reason_not_to_fork():
        report_status(first[1].status, f"fresh {reason}")
        os._exit(0)
    gc.collect()
    gc.freeze()  # a collection in a child would copy every page that it scans
    tasks = Children(control)
    _start(root, tasks, functions, first[1])
    redirect_output(os.open(os.devnull, os.O_WRONLY))
    for _, descriptors in tasks.requests(IDLE_S):
        if descriptors is not None:
            _start(root, tasks, functions, descriptors)
    os._exit(0)


def _start(root: Path, tasks: Children, functions: FunctionCache, descriptors: Descriptors) -> None:
    if tasks.fork(descriptors.status) is None:  # in the child
        run_tasks(root, functions, *descriptors.of_task)
    descriptors.close_of_task()


def _preload_imports(functions: Iterable[FunctionType]) -> None:
    """Do the imports inside the job's functions once, instead of in every task.

    Disco's programs import modules, such as pandas, in the function that needs them. Functions that
    touch the environment are skipped: they may set a variable that a module reads when it loads.
    """
    modules = [
        module
        for function in functions
        if all(ENVIRONMENT_NAMES.isdisjoint(code.co_names) for code in walk_code(function.__code__))
        for module, _ in import_statements(function)
        if not module.startswith(".")
    ]
    modules += [later for name, later in IMPORTED_AT_FIRST_USE.items() if name in sys.modules]
    import_all(modules)


def import_all(modules: Iterable[str]) -> None:
    """Import the modules that can be imported."""
    for name in dict.fromkeys(modules):
        with suppress(BaseException):  # the task raises it again, where the user can see it
            importlib.import_module(name)


def reason_not_to_fork() -> str:
    """Return the reason why forking this process is unsafe, or an empty string if it is safe."""
    if len(list(_threads())) > 1:
        return "a module that the job imports has started threads"
    for descriptor in os.listdir("/proc/self/fd"):
        try:
            target = os.readlink(f"/proc/self/fd/{descriptor}")
        except OSError:
            continue  # it was the descriptor of the listing itself
        if target.startswith(("/dev/nvidia", "/dev/kfd", "/dev/dri/")):
            return "a module that the job imports uses a GPU"
    return ""


def _threads() -> Iterator[str]:
    """Yield the names of this process's threads, except those known to be harmless after a fork."""
    for thread in Path("/proc/self/task").iterdir():
        with suppress(OSError):  # it has just ended
            name = (thread / "comm").read_text().strip()
            if name not in HARMLESS_THREADS:
                yield name
