"""Runs tasks of a job in this process, as a node's worker would, but for a debugger.

The functions are the program's own objects, and what they raise comes out as it was raised. Next:
`inline.py`, which runs whole jobs so.
"""

from __future__ import annotations

import builtins
import copy
import shutil
from collections.abc import Iterator, Sequence
from contextlib import chdir, closing, contextmanager, suppress
from pathlib import Path
from typing import Any
from urllib.parse import unquote

from peerdisco import functions as ready
from peerdisco.client.cluster import Cluster
from peerdisco.client.opening import open_any
from peerdisco.client.warnings import warn
from peerdisco.dataflow.records import read_records
from peerdisco.dataflow.segments import Segment
from peerdisco.jobpack import Payload
from peerdisco.messages import WIRE, Assignment, Input, JobSpec
from peerdisco.worker.context import Surroundings
from peerdisco.worker.loading import Functions, WorkerOptions
from peerdisco.worker.local_files import LocalFiles
from peerdisco.worker.messages import InputKind, LocalInput, RunTask
from peerdisco.worker.process.subprocesses import pipe
from peerdisco.worker.stages import no_foreign_task, task_for
from peerdisco_common.urls import is_foreign

MEMORY_BYTES_MAX = 256 << 20
"""What the records held by a task may take; the rest goes to files."""
HERE = "this process"


class LocalTasks:
    """The tasks of one job.

    Args:
        cluster: Where their inputs may lie.
        spec: The job.
        functions: Its functions and settings by name.
        folder: For all files.

    Attributes:
        side_results: What the tasks have `put`.
    """

    def __init__(
        self, cluster: Cluster, spec: JobSpec, functions: dict[str, Any], folder: Path
    ) -> None:
        self._cluster = cluster
        self._spec = spec
        self._functions = Functions(
            WorkerOptions.from_pickled(functions),
            Payload(b"", b""),
            _Copies(functions.get("params")),
        )
        self._folder = folder
        self._files = LocalFiles(folder)
        self._attempts = 0
        self.side_results: dict[str, bytes] = {}

    def run(self, stage: int, number: int, label: int, inputs: Sequence[Input]) -> list[Segment]:
        """Run a task; its outputs, with paths on this machine. Raises what its functions raise."""
        self._attempts += 1
        spec, home = self._spec, f"task-{self._attempts}"
        assignment = Assignment(
            job=spec.name,
            pack="",
            stage=stage,
            stage_name=spec.stages[stage].name,
            task=number,
            attempt=self._attempts,
            label=label,
            inputs=tuple(inputs),
            partitions=spec.partitions,
            final=stage == len(spec.stages) - 1,
            wire=WIRE,
        )
        staged = tuple(
            self._staged(one, self._folder / f"{home}-input-{place}")
            for place, one in enumerate(inputs)
        )
        work = self._folder / home / "work"
        work.mkdir(parents=True)
        request = RunTask(
            assignment, "", staged, f"{home}/out", MEMORY_BYTES_MAX, f"{home}/work", HERE
        )
        with chdir(work), self._ready_functions():
            segments = self._run(request)
        return [
            Segment(one.label, str(self._folder / one.path), one.size, one.records)
            for one in segments
        ]

    def _run(self, request: RunTask) -> list[Segment]:
        task = task_for(request, self._functions, self._files, no_foreign_task)
        surroundings = Surroundings(request, self._functions, self._files)
        with closing(surroundings.steps(task)) as steps:
            try:
                while True:
                    next(steps)
            except StopIteration as end:
                segments: list[Segment] = end.value
            except Exception as error:
                entries, assignment = task.entries, request.assignment
                place = f"in {assignment.stage_name} task {assignment.task}"
                if entries.url:
                    names = {one.url: one.origin or one.url for one in request.inputs}
                    for given, local in zip(assignment.inputs, request.inputs, strict=False):
                        names[local.url] = given.described or names[local.url]
                    place += f", at record {entries.position + 1} of {names[entries.url]}"
                error.add_note(place)
                raise
            finally:
                task.entries.close()
        for sentence in task.entries.warnings:
            warn(sentence)
        if surroundings.side_results is not None:
            with self._files.open_read(surroundings.side_results.url) as file:
                self.side_results.update(read_records(file, trusted=True))
        return segments

    @contextmanager
    def _ready_functions(self) -> Iterator[None]:
        """Let functions find the ready-made ones without importing them, as on a node."""
        known = vars(builtins)
        added = {name: getattr(ready, name) for name in ready.__all__ if name not in known}
        known.update(added)
        ready.Task.ask, ready.Task.pipe = self.side_results.get, pipe
        try:
            yield
        finally:
            for name in added:
                del known[name]

    def _staged(self, one: Input, copy_path: Path) -> LocalInput:
        """An input as a file here: what `execution/staging.py` does on a node."""
        url = one.urls[0]
        if url.startswith("raw://"):
            text = unquote(url.removeprefix("raw://"))
            return LocalInput(url, InputKind.TEXT, text=text, origin=one.origin)
        if is_foreign(url):
            return LocalInput(url, InputKind.LINES, origin=one.origin)
        kind = InputKind.RECORDS if one.producer >= 0 else InputKind.LINES
        if (
            url.startswith("file://")
            and Path(path := unquote(url.removeprefix("file://"))).exists()
        ):
            size = Path(path).stat().st_size
        else:
            path = str(copy_path)
            with open_any(self._cluster, one.urls) as source, copy_path.open("wb") as target:
                shutil.copyfileobj(source, target)
                size = target.tell()
        return LocalInput(url, kind, path, size=size, origin=one.origin)


class _Copies:
    """Gives each task a copy of the job's parameters."""

    def __init__(self, params: Any) -> None:
        self._params = params

    def load(self, data: bytes, modules: tuple[str, ...], /) -> Any:
        """See `Loader`."""
        del data, modules
        with suppress(TypeError):  # what cannot be copied, such as a lock, is shared
            return copy.deepcopy(self._params)
        return self._params
