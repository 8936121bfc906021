"""The parent process from which all of a node's worker processes descend.

It has loaded peerdisco, but no code of any job.

It forks the first task process of each job, and a template when the node asks for another, to which
it passes all further requests. If forking is unsafe, it starts a fresh interpreter instead.
See also `templates.py`.
"""

import gc
import os
import signal
import socket
import sys
from pathlib import Path

from peerdisco.worker.process.children import Children
from peerdisco.worker.process.environment import replace_environment, set_variables
from peerdisco.worker.process.handover import SYSTEM_CANNOT_FORK, Descriptors, ProcessRequest
from peerdisco.worker.process.libraries import libraries_of
from peerdisco.worker.process.program import ProgramCache
from peerdisco.worker.process.rehearsal import rehearse
from peerdisco.worker.process.search_path import SearchPath
from peerdisco.worker.process.task import run_tasks
from peerdisco.worker.process.templates import Templates

TASK_ROLE = "task"
"""The first argument of `python -m peerdisco.worker` in a fresh interpreter."""


class Parent:
    """Serves a node's requests for processes. `root` is the node's data directory.

    All descendants run at `niceness`. The parent keeps the node's priority, so that it can start
    and kill processes promptly while tasks keep every core busy.
    """

    def __init__(self, root: Path, control: socket.socket, *, niceness: int) -> None:
        self._root = root
        self._children = Children(control, niceness)
        self._templates = Templates(root, self._children, shares=True)
        self._started_jobs: dict[str, None] = {}
        """The packs of the jobs that have already had a process."""

    def run(self) -> None:
        """Serve until the node is gone, then kill all descendants."""
        own = os.getpid()
        signal.signal(signal.SIGTERM, lambda *_: sys.exit())  # sent when the node has ended
        try:
            rehearse()
            gc.collect()
            gc.freeze()  # a collection in a child would copy every page that it scans
            self._serve()
        finally:
            if os.getpid() == own:  # a child that fails comes here, too
                self._children.end()

    def _serve(self) -> None:
        search_path = SearchPath()
        for request, descriptors in self._children.requests():
            if request.pack not in self._started_jobs and request.pack not in self._templates:
                search_path.refresh()
            if request.environment and replace_environment(request.environment):
                self._templates.drop_libraries()
            if descriptors is None:
                self._started_jobs.pop(request.pack, None)
                self._templates.end(request.pack)
            elif request.fresh:
                self._start_fresh(request, descriptors)
            elif self._needs_template(request):
                self._templates.forward(request, descriptors)
            else:
                self._started_jobs[request.pack] = None
                self._start_first(request, descriptors)

    def _needs_template(self, request: ProcessRequest) -> bool:
        """Return True if a job's processes should be forked from a preloaded template process.

        That is the case if the job has already had a process, or uses slow-loading libraries.
        """
        if request.pack in self._started_jobs or request.pack in self._templates:
            return True
        return bool(libraries_of(self._root / request.path).modules)

    def _start_first(self, request: ProcessRequest, descriptors: Descriptors) -> None:
        """Fork the first task process of a job, which loads the functions without a template."""
        if self._children.fork(descriptors.status) is None:
            self._templates.close()
            set_variables(request.variables)
            run_tasks(self._root, ProgramCache(self._root), *descriptors.of_task)
        descriptors.close_of_task()

    def _start_fresh(self, request: ProcessRequest, descriptors: Descriptors) -> None:
        if self._children.fork(descriptors.status) is not None:
            descriptors.close_of_task()
            return
        for descriptor in descriptors.of_task:
            os.set_inheritable(descriptor, True)
        numbers = map(str, descriptors.of_task)
        os.environ.update(request.variables)
        # No notice for a job that has asked for threads or a GPU, or where no job can be forked.
        reason = "" if request.variables or request.fresh == SYSTEM_CANNOT_FORK else request.fresh
        command = [sys.executable, "-m", "peerdisco.worker", TASK_ROLE, *numbers, reason]
        os.execv(sys.executable, command)  # noqa: S606 - our own interpreter, without a shell
