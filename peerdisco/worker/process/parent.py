"""The parent of a node's workers: it has loaded peerdisco, and nothing of any job.

It forks the first task process of each job, and a template when the node asks for another, to which
it passes all further requests. If forking is unsafe, it starts a fresh interpreter instead.
"""

from __future__ import annotations

import gc
import os
import signal
import socket
import sys
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from peerdisco import jobpack
from peerdisco.messages import (
    Assignment,
    ErrorKind,
    Failed,
    Finished,
    Grouping,
    Input,
    JobSpec,
    Output,
    Stage,
    TaskError,
)
from peerdisco.worker.messages import (
    Completed,
    InputKind,
    LocalInput,
    RunTask,
    decode_request,
)
from peerdisco.worker.process.children import Children
from peerdisco.worker.process.handover import Descriptors, Request, send
from peerdisco.worker.process.template import run_alone, run_template
from peerdisco_common.codec import encode

SLOW_LIBRARIES = (b"numpy", b"pandas", b"polars", b"pyarrow", b"peerdisco.dataflow.columns")
"""Loading these takes longer than a fork: jobs that name them begin with a template."""

SEARCHED_BYTES = 1 << 20
"""How much of a job pack is searched for `SLOW_LIBRARIES`; most packs are much smaller."""

TASK_ROLE = "task"
"""The first argument of `python -m peerdisco.worker` in a fresh interpreter."""


@dataclass(frozen=True, slots=True)
class _Template:
    process: int
    control: socket.socket


class Parent:
    """Serves a node's requests for processes. `root` is the node's data directory."""

    def __init__(self, root: Path, control: socket.socket) -> None:
        self._root = root
        self._children = Children(control)
        self._templates: dict[str, _Template] = {}
        self._started_jobs: dict[str, None] = {}
        """Jobs that have had a process, by their packs."""

    def run(self) -> None:
        """Serve until the node is gone, then kill all descendants."""
        own = os.getpid()
        signal.signal(signal.SIGTERM, lambda *_: sys.exit())  # sent when the node has ended
        try:
            _warm_up()
            self._serve()
        finally:
            if os.getpid() == own:  # a child that fails comes here, too
                self._children.end()

    def _serve(self) -> None:
        for request, descriptors in self._children.requests():
            if descriptors is None:
                self._started_jobs.pop(request.pack, None)
                self._end(request.pack)
                continue
            if request.fresh:
                self._start_fresh(request, descriptors)
            elif request.pack not in self._started_jobs and not self._loads_slowly(request):
                self._started_jobs[request.pack] = None
                self._start_first(descriptors)
            else:
                self._forward(request, descriptors)
                descriptors.close()

    def _loads_slowly(self, request: Request) -> bool:
        """Whether a job names libraries that should be loaded only once."""
        try:
            with (self._root / request.path).open("rb") as pack:
                searched = pack.read(SEARCHED_BYTES)
        except OSError:
            return False
        return any(name in searched for name in SLOW_LIBRARIES)

    def _forward(self, request: Request, descriptors: Descriptors) -> None:
        """Send a request to the job's template, starting a new one if the last has ended."""
        for _ in range(2):
            template = self._templates.get(request.pack) or self._template(request, descriptors)
            try:
                send(template.control, request, descriptors)
                return
            except OSError:
                self._end(request.pack)

    def _template(self, request: Request, descriptors: Descriptors) -> _Template:
        ours, theirs = socket.socketpair()
        if (process := self._children.fork(None)) is None:
            for template in self._templates.values():
                template.control.close()  # or they would not see the parent end
            ours.close()
            descriptors.close()
            run_template(self._root, theirs, request)
        theirs.close()
        template = self._templates[request.pack] = _Template(process, ours)
        return template

    def _start_first(self, descriptors: Descriptors) -> None:
        if self._children.fork(descriptors.status) is None:
            for template in self._templates.values():
                template.control.close()  # or they would not see the parent end
            run_alone(self._root, descriptors)
        os.close(descriptors.frames)
        os.close(descriptors.output)

    def _start_fresh(self, request: Request, descriptors: Descriptors) -> None:
        if self._children.fork(descriptors.status) is not None:
            os.close(descriptors.frames)
            os.close(descriptors.output)
            return
        os.set_inheritable(descriptors.frames, True)
        os.set_inheritable(descriptors.output, True)
        numbers = (str(descriptors.frames), str(descriptors.output))
        command = [sys.executable, "-m", "peerdisco.worker", TASK_ROLE, *numbers, request.fresh]
        os.execv(sys.executable, command)  # noqa: S606 - our own interpreter, without a shell

    def _end(self, pack: str) -> None:
        """Kill a job's template; its tasks die with it."""
        if (template := self._templates.pop(pack, None)) is not None:
            template.control.close()
            with suppress(ProcessLookupError):
                os.kill(template.process, signal.SIGKILL)


def _warm_up() -> None:
    """Encode and decode each message once, so that tasks inherit the caches that this fills."""
    assignment = Assignment("", "", 0, "", 0, 0, 0, (Input(()),), 0, False)
    text = LocalInput("", InputKind.TEXT)
    decode_request(encode(RunTask(assignment, "", (text,), "", 0)))
    for outcome in (Finished((Output(0, "", 0, 0),)), Failed(TaskError(ErrorKind.USER, ""))):
        encode(Completed(outcome))
    job = JobSpec("rehearsal", "", (Stage("map", Grouping.SPLIT),), (), 1, jobpack.PYTHON)
    pack = jobpack.build(job, {})
    jobpack.payload(pack, jobpack.parse(pack))
    gc.collect()
    gc.freeze()  # a collection in a child would copy every page that it scans
