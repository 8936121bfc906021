"""Runs a task of a Disco job, whose worker program gets its own working directory.

The task's files are laid out as follows:

    inputs/N                    copies of the inputs, which an HTTP server on loopback serves
    HOST/HH/JOB/                the worker's working directory, with the job's files and `jobfile`

So the worker sees the tree of files that Disco promised, and nothing of the node's data. It may run
as a user of its own: see `user.py`.
"""

import hashlib
import os
import re
import shlex
import shutil
import zipfile
import zlib
from collections.abc import Generator, Iterator
from http.client import HTTPException
from io import BytesIO
from pathlib import Path

import msgspec

from peerdisco.dataflow.errors import CorruptRecords, UnreadableKind
from peerdisco.dataflow.files import Files
from peerdisco.dataflow.formats import DISCO_STREAM, ReadOptions, identify
from peerdisco.dataflow.segments import Segment
from peerdisco.dataflow.texts.compression import Zip
from peerdisco.foreign.packs import parse_disco
from peerdisco.foreign.protocol import (
    Conversation,
    ForeignInput,
    ForeignOutput,
    WorkerError,
    WorkerFatal,
    WorkerInputs,
)
from peerdisco.spec.disk_space import check_space
from peerdisco.spec.messages.stage_messages import Grouping
from peerdisco.worker.foreign.input_server import InputServer, file_url, serving
from peerdisco.worker.foreign.outputs import OutputLocations
from peerdisco.worker.foreign.program import ForeignWorker
from peerdisco.worker.foreign.user import chosen_user
from peerdisco.worker.inputs.opening import open_input
from peerdisco.worker.job_files import creating
from peerdisco.worker.loading import BadFunctions, Functions, WorkerFailed
from peerdisco.worker.messages import InputKind, LocalInput, RunTask
from peerdisco.worker.process.children import withhold_privileges
from peerdisco.worker.process.subprocesses import environment
from peerdisco.worker.tasks import Task
from peerdisco_common.urls import FILE, RAW

HOME_BYTES_MAX = 8 << 30
"""Maximum size of a job's files after unpacking."""
UNREADABLE = (
    zipfile.BadZipFile,
    zlib.error,
    CorruptRecords,
    UnreadableKind,
    EOFError,
    NotImplementedError,
    RuntimeError,
)
"""The errors of a zip that cannot be unpacked on any node."""
UNREAD = (
    "a worker was done before it had all its inputs, so the results may lack records: while the "
    'response to INPUT begins with "more", it has to ask again'
)
EVENT_CHARACTERS_MAX = 200
"""The node cuts longer lines that a task prints."""
MESSAGE_EVENTS_MAX = 10
ON_NODES = (Grouping.SPLIT, Grouping.GROUP_NODE, Grouping.GROUP_NODE_LABEL)


class ForeignTask(Task):
    """One attempt at a task of a worker in any language.

    Like every task it runs in a process and a directory of its own, which end with it.
    """

    def __init__(self, request: RunTask, functions: Functions, files: Files) -> None:
        super().__init__(request, functions, files)
        self._pack_bytes = functions.payload.disco_pack
        self._pack = parse_disco(self._pack_bytes)
        self._data = Path.cwd()
        self._user = chosen_user()
        self._host = re.sub(r"[^A-Za-z0-9_.\-]", "-", request.node) or "localhost"
        job = request.assignment.job
        digest = hashlib.md5(job.encode(), usedforsecurity=False).hexdigest()
        self._home = self._data / self._host / digest[:2] / job
        self._outputs: list[ForeignOutput] = []
        self._server: InputServer
        self._locations: OutputLocations

    def run(self) -> Generator[None, None, list[Segment]]:
        if self._user is not None:
            self._data.chmod(0o700)
        command = unpack(self._pack.home, self._home, self._pack.worker)
        with self._files.open_write(str(self._home / "jobfile")) as jobfile:
            jobfile.write(self._pack_bytes)
        inputs = self._data / "inputs"
        inputs.mkdir()
        other_users = (self._user.user,) if self._user else ()
        with serving(inputs, *other_users) as self._server:
            self._locations = OutputLocations(
                self._data, self._home, self._host, self._master(), self._server.address, self._user
            )
            known = WorkerInputs(complete=False)
            segments = list[Segment]()
            yield from self._announce_inputs(known)
            conversation = Conversation(self._facts(), known, _print_as_events, self._record_output)
            os.chdir(self._home)
            variables = environment(command, self._pack.environment)
            if self._user is not None:
                withhold_privileges()
                self._user.grant_access(self._home, inputs)
            worker = ForeignWorker(command, variables, self._user)
            try:
                for _ in worker.converse(conversation):
                    while conversation.is_waiting:
                        yield from self._wait_for_more()
                        yield from self._announce_inputs(known)
                        worker.send(conversation.release())
                    yield
                for number, output in enumerate(self._outputs):
                    path = f"{self._request.output_directory}/{number}"
                    segments.append(self._keep(output, path))
                    yield
            except WorkerError as error:
                raise WorkerFailed(str(error)) from None
            except WorkerFatal as error:
                raise BadFunctions(str(error)) from None
            finally:
                worker.end()
                os.chdir(self._data)
        if self.lacks_inputs:
            self.entries.warnings[UNREAD] = None
        return sorted(segments, key=lambda segment: segment.label)

    def _announce_inputs(self, inputs: WorkerInputs) -> Iterator[None]:
        """Make the inputs that have arrived available to the worker."""
        for label, local in self.arrived:
            inputs.known.append(ForeignInput(label, self._replicas(local, len(inputs.known))))
            yield
        self.arrived, inputs.complete = [], not self.lacks_inputs

    def _replicas(self, local: LocalInput, id_: int) -> tuple[str, ...]:
        """Make a local copy of an input for the worker, and return the URLs to read it from.

        A `raw://` URL comes first, because some workers read only the first URL.
        """
        is_raw = local.kind is InputKind.TEXT
        if not (is_raw or local.path or local.data):  # only the worker knows this URL's scheme
            return (local.url,)
        copy = self._data / "inputs" / str(id_)
        if is_raw and self._options.verbatim_raw:
            local = msgspec.structs.replace(local, text=local.url.removeprefix(RAW))
        self._copy(local, copy)
        if self._user is not None:
            self._user.grant_input(copy)
        copies = f"{self._server.address}{id_}", file_url(copy)
        return (local.url, *copies) if is_raw else copies

    def _copy(self, local: LocalInput, target: Path) -> None:
        """Copy an input unchanged, or as plain text if it is a chunk in peerdisco's format."""
        with open_input(self._files, local) as file, self._files.open_write(str(target)) as copy:
            if local.url.startswith(FILE):
                self.versions.note_file(local.url, file)
            form, source = identify(file)
            if form.is_chunk and form is not DISCO_STREAM:
                source = form.text(source, ReadOptions())
            shutil.copyfileobj(source, copy)

    def _facts(self) -> dict[str, object]:
        """Build the response to the worker's TASK message."""
        task = self._assignment
        grouping = next(
            stage.grouping for stage in self._pack.stages if stage.name == task.stage_name
        )
        return {
            "taskid": task.task,
            **common_task_fields(self._data, self._home, self._master()),
            "stage": task.stage_name,
            "grouping": grouping.value,
            "group": [task.label, self._host if grouping in ON_NODES else ""],
            "jobname": task.job,
            "host": self._host,
        }

    def _master(self) -> str:
        """Return the address that the worker should use as Disco's master.

        This is the node's address if the worker may use it, and otherwise the address of the input
        server.
        """
        is_reachable = self._user is None and self._request.client.startswith("127.")
        return self._request.client if is_reachable else f"127.0.0.1:{self._server.port}"

    def _record_output(self, output: ForeignOutput) -> None:
        """Remember an output for when the worker is done. Raises ValueError."""
        self._locations.find(output.location)
        self._outputs.append(output)

    def _keep(self, output: ForeignOutput, path: str) -> Segment:
        """Copy one of the worker's outputs to `path`, and return a `Segment` that describes it.

        Raises WorkerError if the output cannot be read.
        """
        try:
            source = self._locations.open(output.location)
        except (OSError, HTTPException) as error:
            raise _unreadable(output, error) from None
        except ValueError as error:
            raise output.invalid(error) from None
        try:
            with source, self._files.open_write(path) as copy:
                shutil.copyfileobj(source, copy)
                size = copy.tell()
        except (ConnectionError, TimeoutError, HTTPException) as error:
            raise _unreadable(output, error) from None
        if missing := getattr(source, "length", 0):  # a truncated HTTP response
            raise _unreadable(output, f"{missing} bytes are missing")
        return Segment(output.label, path, size, 0, by_url="://" in output.location, opaque=True)


def _print_as_events(message: str) -> None:
    """Print a message, split into lines that are short enough to become job events.

    Each line of the message is split into a limited number of pieces, so its last piece may still
    be too long.
    """
    for line in message.split("\n"):
        rest = line
        for _ in range(MESSAGE_EVENTS_MAX - 1):
            if len(rest) > EVENT_CHARACTERS_MAX:
                print(rest[:EVENT_CHARACTERS_MAX])
                rest = rest[EVENT_CHARACTERS_MAX:]
        print(rest)


def _unreadable(output: ForeignOutput, reason: object) -> WorkerError:
    return output.invalid(f"cannot read {output.location:.200}: {reason}")


def common_task_fields(data: Path, home: Path, master: str) -> dict[str, object]:
    """Return the fields of the TASK response that all stages share. `master` is `HOST:PORT`."""
    port = int(master.rpartition(":")[2])
    return {
        "master": f"http://{master}",
        "disco_port": port,
        "put_port": port,
        "ddfs_data": str(data / "ddfs"),
        "disco_data": str(data),
        "jobfile": str(home / "jobfile"),
    }


def unpack(data: bytes, home: Path, worker: str) -> str:
    """Unpack a job's files, and return the command that starts its worker. Raises BadFunctions."""
    with creating(home.name):  # the folder is named after the job
        home.mkdir(parents=True)
    try:
        with Zip(BytesIO(data)) as files:
            size = sum(member.file_size for member in files.infolist())
            if size > HOME_BYTES_MAX:
                raise BadFunctions(f"the job's files take more than {HOME_BYTES_MAX >> 30} GiB")
            with (home / "jobfile").open("wb") as file:  # any file on this disk will do
                check_space(file.fileno(), size)
            for member in files.infolist():
                with creating(member.filename):
                    place = Path(files.extract(member, home))
                if place.is_file() and (member.external_attr >> 16) & 0o111:
                    place.chmod(0o755)
    except UNREADABLE as error:
        raise BadFunctions(
            f"the job home (the archive of files in the job pack) is not a readable zip: {error}"
        ) from None
    # `worker` is the name of a file, or else such a name followed by arguments.
    for name, _, arguments in ((worker, "", ""), worker.strip().partition(" ")):
        program = Path(os.path.normpath(home / name))
        if program.is_relative_to(home) and os.path.isfile(program):
            program.chmod(0o755)
            return f"{shlex.quote(f'./{program.relative_to(home)}')} {arguments}".strip()
    raise BadFunctions(f"the job pack does not contain its worker {worker!r:.200}")
