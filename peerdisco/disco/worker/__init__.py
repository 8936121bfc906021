"""`Worker`, which describes a job on the client and runs its tasks on the nodes.

A job whose worker overrides no node-side method runs as a native job. `stages.py` runs all others.
"""

import os
import sys
from collections.abc import Iterable, Iterator, Mapping
from itertools import chain
from typing import Any, ClassVar

from peerdisco.client.errors import BadJob
from peerdisco.disco import JOBPACK_VERSION1
from peerdisco.disco.error import DataError, DiscoError, unsupported
from peerdisco.disco.fileutils import DiscoZipFile
from peerdisco.disco.task import Task
from peerdisco.disco.worker.inputs import (
    Input,
    InputIter,
    MergedInput,
    ParallelInput,
    ReplicaIter,
    SerialInput,
)
from peerdisco.disco.worker.outputs import BaseOutput, Output
from peerdisco.functions import Params
from peerdisco.spec.job_options import FILES_DIRECTORY

READ = "read the records with `Worker.input(task)`"
IDedInput = unsupported("IDedInput", READ)
active_task = Task


class Worker(dict[str, Any]):
    """A dictionary of default job parameters, with methods that package a job and run its tasks.

    A subclass may override any method. `start`, `run`, `end` and the input and output methods run
    on the nodes, where each task receives its own copy of the worker, the job and the job's
    arguments.
    """

    jobpack_version: ClassVar[int] = JOBPACK_VERSION1

    def __init__(self, **given: Any) -> None:
        super().__init__(self.defaults())
        self.update(given)

    @property
    def bin(self) -> str:
        """The name of the module that defines the worker's class."""
        return type(self).__module__

    def defaults(self) -> dict[str, Any]:
        """Return the default job parameters of a new worker."""
        return {
            "map": None,
            "reduce": None,
            "save_results": False,
            "profile": False,
            "partitions": 1,
            "required_files": {},
            "required_modules": None,
        }

    def getitem(self, key: str, job: Any, jobargs: Mapping[str, Any], default: Any = None) -> Any:
        """Look up a parameter in the arguments of `run`, then on the job, then in the worker."""
        if key in jobargs:
            return jobargs[key]
        return getattr(job, key) if hasattr(job, key) else self.get(key, default)

    def jobdict(self, job: Any, **jobargs: Any) -> dict[str, Any]:
        """Return a dictionary of the job's name prefix, owner, inputs and scheduling options."""

        def get(key: str, default: Any = None) -> Any:
            return self.getitem(key, job, jobargs, default)

        return {
            "prefix": get("name"),
            "owner": get("owner") or job.settings["DISCO_JOB_OWNER"],
            "worker": self.bin,
            "input": get("input", ()),
            "map?": bool(get("map")),
            "reduce?": bool(get("reduce")),
            "nr_reduces": get("partitions") or 1,
            "scheduler": get("scheduler", {}),
            "save_results": bool(get("save_results") or get("save")),
        }

    def jobenvs(self, job: Any, **jobargs: Any) -> dict[str, str]:
        """Return the environment variables for the job's tasks.

        The entries in `PYTHONPATH` are relative to the task's working directory.
        """
        del job, jobargs
        return {"PYTHONPATH": ":".join(path.strip("/") for path in sys.path if path.strip("/"))}

    def jobhome(self, job: Any, **jobargs: Any) -> bytes:
        """Return a ZIP archive, as bytes, of the files to put in each task's working directory."""
        archive = self.jobzip(job, **jobargs)
        archive.close()
        return archive.dumps()

    def jobzip(self, job: Any, **jobargs: Any) -> DiscoZipFile:
        """Return an open ZIP archive of `required_files`. Override this method to add files."""
        files = self.getitem("required_files", job, jobargs) or {}
        archive = DiscoZipFile()
        if isinstance(files, Mapping):
            for path, content in files.items():
                archive.writestr(path, content)
            return archive
        for path in [files] if isinstance(files, str) else files:
            try:
                archive.write(path, f"{FILES_DIRECTORY}/{os.path.basename(path)}")
            except OSError as error:
                raise BadJob(
                    f"cannot read {path}, one of required_files: {error.strerror}"
                ) from None
        return archive

    def get_modules(self, job: Any, **jobargs: Any) -> list[Any]:
        """Return the modules that the job's functions use, in the format of `required_modules`."""
        # Imported late: the subpackage imports this module, which would be a cycle.
        from peerdisco.disco.worker.classic.modutil import find_modules

        return find_modules(filter(callable, (self.getitem(key, job, jobargs) for key in self)))

    def start(self, task: Any, job: Any, **jobargs: Any) -> None:
        """Run a task by calling `run` and then `end`."""
        self.run(task, job, **jobargs)
        self.end(task, job, **jobargs)

    def run(self, task: Any, job: Any, **jobargs: Any) -> None:
        """Call the job function that has the same name as the task's stage, such as `map`."""
        self.getitem(task.stage, job, jobargs)(task, job, **jobargs)

    def end(self, task: Any, job: Any, **jobargs: Any) -> None:
        """Do nothing. Override this method to clean up after `run`; outputs close automatically."""

    def input(self, task: Any, merged: bool = False, **_: Any) -> Iterable[Any]:  # noqa: ARG002
        """Return an iterable of the task's input entries, which are sorted if `merged` is true."""
        entries = chain.from_iterable(self.get_inputs())
        return sorted(entries) if merged else entries

    def output(self, task: Any, label: int | None = None, **_: Any) -> Any:
        """Return the output for the partition `label`. Write records with its `add(key, value)`."""
        return task.output(label)

    def get_inputs(self, *_: Any, **__: Any) -> Iterator[Iterable[Any]]:
        """Yield a single iterable that contains all input records of the running task."""
        yield vars(self)["task"].records

    @classmethod
    def get_task(cls) -> Any:
        """Return the `Task` object, which describes the running task."""
        return Task

    get_input = staticmethod(unsupported("Worker.get_input", READ))
    labelled_input_map = staticmethod(unsupported("Worker.labelled_input_map", READ))
    concat_input = staticmethod(unsupported("Worker.concat_input", READ))

    @classmethod
    def send(cls, type: str, payload: Any = "") -> str:  # noqa: A002 - Disco's name
        """Handle a message of Disco's worker protocol.

        "MSG" records `payload` as a job event. "ERROR" raises DataError, which retries the task.
        "FATAL" and all other types raise DiscoError, which fails the job.
        """
        if type == "MSG":
            print(payload)
            return "ok"
        if type in ("ERROR", "FATAL"):
            raise DataError(payload, "") if type == "ERROR" else DiscoError(payload)
        raise DiscoError(f"a Python worker cannot send {type}: use the Worker's methods")

    @classmethod
    def main(cls) -> None:
        """Do nothing. Unlike Disco, peerdisco does not run the worker's module as a script."""


__all__ = [
    "BaseOutput",
    "IDedInput",
    "Input",
    "InputIter",
    "MergedInput",
    "Output",
    "ParallelInput",
    "Params",
    "ReplicaIter",
    "SerialInput",
    "Worker",
    "active_task",
]
