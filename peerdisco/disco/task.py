"""`Task`: information about the running task, for the functions of a job."""

import os
from typing import Any

from peerdisco.client.resolve import connect
from peerdisco.disco.jobpack import JobPack, reference_pack
from peerdisco.disco.settings import DiscoSettings, master
from peerdisco.functions import Task as RunningTask
from peerdisco.functions import get
from peerdisco.functions import put as put_bytes

FILES = "tasks see their working directory: use Task.path(name), or DDFS(Task.master)"
WRITING = "yield the records, or write with interface.output(label).add(key, value)"
REPLACED = {
    "disco_data": FILES,
    "ddfs_data": FILES,
    "url": "other machines cannot read the files of a task: use Task.put(key, data) or DDFS",
    "jobfile": "Task.jobpack describes the job",
    "jobobjs": "functions get the parameters of their job as params",
    "output": WRITING,
    "output_path": WRITING,
    "outputs": WRITING,
}
"""Attributes that only Disco's tasks had, and what to use instead."""


def put(key: str, value: str | bytes) -> None:
    """Store a small value apart from the job's output, for `Job.oob_get(key)` to return.

    The value is returned as bytes.
    """
    put_bytes(key, value.encode() if isinstance(value, str) else value)


class DiscoTask:
    """Describes the running task. Adds Disco's attributes to `peerdisco.functions.Task`."""

    get = staticmethod(get)
    put = staticmethod(put)

    @property
    def master(self) -> str:
        """The address that code in this task can use to connect to the cluster."""
        return master()

    @property
    def disco_port(self) -> int:
        """The value of the `DISCO_PORT` setting."""
        return int(DiscoSettings()["DISCO_PORT"])

    put_port = disco_port

    @property
    def jobpack(self) -> JobPack:
        """The job's pack, fetched from the cluster on each access."""
        return reference_pack(connect(self.master), self.jobname)

    @property
    def grouping(self) -> str:
        """The rule by which the stage's inputs are grouped into tasks, as stated in `jobpack`."""
        groupings = {name: grouping for name, grouping, _ in self.jobpack.jobdict["pipeline"]}
        return str(groupings[self.stage])

    @property
    def group_host(self) -> str:
        """The node that runs the task."""
        return str(self.host)

    @property
    def group(self) -> str:
        """The task's label and node, as `LABEL-NODE`."""
        return f"{RunningTask.group_label}-{RunningTask.host}"

    @property
    def uid(self) -> str:
        """A name for this task attempt that is unique within the job."""
        return f"{RunningTask.stage}:{self.group}-{RunningTask.taskid}-{RunningTask.attempt}"

    @property
    def taskpath(self) -> str:
        """The task's private working directory."""
        return os.getcwd()

    jobpath = taskpath

    def makedirs(self) -> None:
        """Do nothing, because the working directory already exists."""

    def output_filename(self, label: int) -> str:
        """Return a file name for the task's output partition `label`."""
        return f"{self.stage}-{self.group}-{label}"

    def path(self, name: str) -> str:
        """Return the absolute path of a file in the task's working directory."""
        return os.path.join(self.taskpath, name)

    def __getattr__(self, name: str) -> Any:
        if name in REPLACED:
            raise AttributeError(f"Task.{name} is not supported: {REPLACED[name]}")
        return getattr(RunningTask, name)

    def __reduce__(self) -> str:
        """Pickle as a reference to the module's `Task` object."""
        return "Task"


Task = DiscoTask()


def this_master() -> str:
    """Return the address that code in the running task can use to connect to the cluster."""
    return Task.master
