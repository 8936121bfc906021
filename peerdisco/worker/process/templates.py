"""Manages template processes, and routes each job's process requests to the right one.

A template is a process with preloaded code, from which other processes are forked.

A *library template* has loaded libraries such as pandas, and nothing of a job. It forks the
templates of all jobs that name the same libraries. They inherit the parent's environment, so tasks
with variables of their own get a template for each set of values, which loads the libraries
itself. A stage with a pickle of its own gets its own template too. See also `libraries.py`, and
`template.py` for the template of a job.
"""

import gc
import marshal
import os
import socket
import tempfile
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from itertools import chain
from pathlib import Path
from typing import NoReturn

from peerdisco.spec.resources import Variables
from peerdisco.worker.process.children import Children
from peerdisco.worker.process.handover import (
    Descriptors,
    ProcessRequest,
    receive,
    report_status,
    send,
)
from peerdisco.worker.process.libraries import Libraries, are_current, libraries_of, load
from peerdisco.worker.process.task import beyond_memory_limits, redirect_output
from peerdisco.worker.process.template import reason_not_to_fork, run_template
from peerdisco_common.garbage import paused_collection

KEPT_MAX = 3
"""How many library templates are kept for later jobs: those that were used last."""

KEPT_S = 300.0
"""A library template without jobs exits after this time."""

type _Key = tuple[Variables, int | None]
"""What distinguishes the templates of one job: their variables, and `Libraries.stage`."""


@dataclass(frozen=True, slots=True)
class _Template:
    """The parent's handle on a template, a preloaded process from which tasks are forked.

    Attributes:
        versions: For a library template, a nameless file to which it writes what it has loaded.
    """

    process: int
    control: socket.socket
    versions: int | None = None

    def close(self) -> None:
        self.control.close()
        if self.versions is not None:
            os.close(self.versions)

    def is_current(self) -> bool:
        """Return True if none of the template's libraries has changed since it was loaded."""
        assert self.versions is not None
        written = os.pread(self.versions, os.fstat(self.versions).st_size, 0)
        try:
            return are_current(marshal.loads(written))  # noqa: S302 - no job's code has written it
        except EOFError:  # the template is still loading its libraries
            return True


class Templates:
    """Forks template processes, and passes the requests for task processes on to them.

    With `shares`, it also uses library templates, which several jobs can share.
    """

    def __init__(self, root: Path, children: Children, *, shares: bool) -> None:
        self._root = root
        self._children = children
        self._shares = shares
        self._of_jobs: dict[str, dict[_Key, _Template]] = {}
        self._libraries: dict[str, dict[int | None, Libraries]] = {}
        """What `libraries_of` has found, by pack and stage."""
        self._kept: dict[tuple[str, ...], _Template] = {}
        """Library templates by their modules, the most recently used last."""

    def __contains__(self, pack: str) -> bool:
        return pack in self._of_jobs

    def forward(self, request: ProcessRequest, descriptors: Descriptors) -> None:
        """Send a process request to the job's template process.

        If the previous template has ended, a new one is started.
        """
        known = self._libraries.setdefault(request.pack, {})
        if request.stage not in known:
            known[request.stage] = libraries_of(self._root / request.path, request.stage)
        libraries = known[request.stage]
        template_key = request.variables, libraries.stage
        for _ in range(2):
            own = self._of_jobs.setdefault(request.pack, {})
            if template_key not in own:
                own[template_key] = self._template(request, descriptors, libraries)
            template = own[template_key]
            try:
                send(template.control, request, descriptors)
                break
            except OSError:
                self._kept = {
                    key: other for key, other in self._kept.items() if other is not template
                }
                self._end(request.pack, template_key)
        descriptors.close()

    def end(self, pack: str) -> None:
        """Kill a job's template processes, which also ends the tasks that they have forked."""
        for key in list(self._of_jobs.get(pack, ())):
            self._end(pack, key)
        self._of_jobs.pop(pack, None)
        self._libraries.pop(pack, None)

    def drop_libraries(self) -> None:
        """Stop using the existing library templates for new jobs.

        This is needed when their environment variables are out of date.
        """
        while self._kept:
            self._release(self._kept.popitem()[1])

    def _end(self, pack: str, key: _Key) -> None:
        template = self._of_jobs[pack].pop(key)
        if template.versions is not None:
            with suppress(OSError):  # the library template has ended, and the job's with it
                send(template.control, ProcessRequest(pack))
        self._release(template)

    def _all(self) -> set[_Template]:
        of_jobs = (template for own in self._of_jobs.values() for template in own.values())
        return {*of_jobs, *self._kept.values()}

    def close(self) -> None:
        """Close all templates' sockets in a new child, which must not keep them open."""
        for template in self._all():
            template.close()

    def _template(
        self, request: ProcessRequest, descriptors: Descriptors, libraries: Libraries
    ) -> _Template:
        if request.variables or not (self._shares and libraries.modules and libraries.are_shared):
            return self._fork(descriptors, lambda ours: run_template(self._root, ours, request))
        modules = libraries.modules
        template = self._kept.pop(modules, None)
        if template is not None and not template.is_current():
            self._release(template)
            template = None
        if template is None:
            versions = _nameless_file(self._root)
            template = self._fork(
                descriptors,
                lambda ours: _run_library(self._root, ours, modules, versions),
                versions,
            )
        self._kept[modules] = template
        if len(self._kept) > KEPT_MAX:
            self._release(self._kept.pop(next(iter(self._kept))))
        return template

    def _fork(
        self,
        descriptors: Descriptors,
        run: Callable[[socket.socket], NoReturn],
        versions: int | None = None,
    ) -> _Template:
        ours, theirs = socket.socketpair()
        if (process := self._children.fork(None)) is None:
            self.close()
            ours.close()
            descriptors.close()
            run(theirs)
        theirs.close()
        return _Template(process, ours, versions)

    def _release(self, template: _Template) -> None:
        """Kill a template process, unless a job uses it or it is being kept for later jobs."""
        if template not in self._all():
            template.close()
            self._children.kill(template.process)


def _nameless_file(root: Path) -> int:
    """Open an anonymous temporary file, and return its descriptor.

    The file is in memory if possible, because the disk may be full. conda's Python cannot create
    such files, so there the file is on disk.
    """
    if hasattr(os, "memfd_create"):
        return os.memfd_create("versions")
    with tempfile.TemporaryFile(dir=root, prefix="versions-") as file:
        return os.dup(file.fileno())


def _run_library(
    root: Path, control: socket.socket, modules: tuple[str, ...], versions: int
) -> NoReturn:
    """Run a library template process, which imports `modules` once for many jobs.

    It then forks a job template for each job that sends requests to it.
    """
    first = receive(control)
    if first is None or first[1] is None:
        os._exit(0)
    redirect_output(os.dup(first[1].output))  # what the imports print is for the first task
    # Preloaded libraries that a job does not use must not count against its memory limit.
    with beyond_memory_limits(), paused_collection(), open(versions, "wb") as file:
        marshal.dump(load(modules), file)
    redirect_output(os.open(os.devnull, os.O_WRONLY))
    reason = reason_not_to_fork()
    gc.freeze()  # a collection in a child would copy every page that it scans
    children = Children(control)
    templates = Templates(root, children, shares=False)
    for request, descriptors in chain([first], children.requests(KEPT_S)):
        if descriptors is None:
            templates.end(request.pack)
        elif reason:
            report_status(descriptors.status, f"fresh {reason}")
            descriptors.close()
        else:
            templates.forward(request, descriptors)
    os._exit(0)
