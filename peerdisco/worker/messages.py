"""The messages between a node and its worker processes.

Pure: it does no I/O and reads no clock.

The node sends a RunTask; the worker responds with any Progress and Waiting, and one Completed. The
node responds to each SideResultWanted with a SideResultFound, to each InputsWanted with an
InputsArrived, to each ExtentWanted with an Extent, and to each CallRequest with a CallResponse.
An empty frame asks a worker to close its objects and to exit. Frames are CBOR arrays like those of
`peerdisco/messages.py`. Paths are relative to the node's data directory, which is the worker's
working directory; only `file://` inputs have absolute ones.
"""

import enum
from collections.abc import Mapping

from peerdisco.messages import Slice, Split
from peerdisco.spec.calls.call_limits import CallRequest
from peerdisco.spec.calls.call_marks import MarkedCall
from peerdisco.spec.messages.task_messages import Assignment, Failed, Finished
from peerdisco.spec.reports.counters import Counters
from peerdisco.spec.reports.timing import Timing
from peerdisco.spec.resources import Variables
from peerdisco_common.codec import BadMessage, Message, decode, encode


class InputKind(enum.StrEnum):
    """How the bytes of an input become entries."""

    LINES = "lines"
    RECORDS = "records"
    TEXT = "text"


class Extent(Message, frozen=True, array_like=True, gc=False):
    """A range of a file."""

    path: str
    offset: int
    size: int


class Stream(Message, frozen=True, array_like=True):
    """A byte stream that contains one or more of a task's inputs.

    If it has neither `extents` nor `data`, the node is still downloading it.

    Attributes:
        number: Identifies the stream within the attempt, from 1.
        extents: Where the bytes are on this node.
        data: The bytes themselves, if they are few.
        table: The outputs in it (`output_index.py`), unless each is a LocalInput of its own.
        home: The URL prefix of the outputs in `table`.
        block_bytes: The unit in which the source is read, if the stream is an input file.
    """

    number: int
    size: int
    extents: tuple[Extent, ...] = ()
    data: bytes = b""
    table: bytes = b""
    home: str = ""
    block_bytes: int = 0


class LocalInput(Message, frozen=True, array_like=True, gc=False):
    """An input that the worker can open by itself.

    Attributes:
        url: The original URL, for messages and for `map_reader`.
        kind: LINES of a text file, RECORDS of a record stream, or one TEXT, included here.
        path: The file; empty for TEXT, and for what the worker opens by its URL.
        text: The entry itself, for TEXT.
        size: Bytes, 0 when unknown.
        replicas: Further files with the same content, for when `path` cannot be opened.
        data: The content itself, of a small input that has no file.
        origin: The name to show, such as that of a file; empty if that is the URL.
        name: The name of the job's named input that this input belongs to.
        split: The part to read; None for all.
        stream: The Stream in which it begins at `offset`, if any; `path` is then only a name.
        checksum: The checksum, if it is an output of a task in a stream.
        label: The label, if it is an output that the Assignment does not list.
        slice: The input's byte range, if the file at `path` is a combined blob.
    """

    url: str
    kind: InputKind
    path: str = ""
    text: str = ""
    size: int = 0
    replicas: tuple[str, ...] = ()
    data: bytes = b""
    origin: str = ""
    name: str = ""
    split: Split | None = None
    stream: int = 0
    offset: int = 0
    checksum: bytes = b""
    label: int | None = None
    slice: Slice | None = None


class Check(Message, frozen=True, array_like=True):
    """Asks a worker to check or clean up stored outputs instead of running the task.

    Attributes:
        manifest: Lists the parts in a folder to take over; without one the task only observes.
        discards: The jobs whose temporary files are to be removed from the output folder.
        aborts: Whether to abort the job's own unfinished uploads.
    """

    manifest: bytes = b""
    discards: tuple[str, ...] = ()
    aborts: bool = False


IN_FOLDER = "folder "


class Observed(Message, frozen=True, array_like=True):
    """The input versions and task attributes that a task depended on. See `runner/stamps.py`.

    Attributes:
        versions: The versions of the inputs that the task has opened, by their URLs.
        asked: The attributes of `Task` that its functions have used, as far as they vary.
        ran_program: Whether the task has run another program, which was told about the task.
        output: A hash of the settings for the job's output, if the task writes it; with the prefix
            IN_FOLDER for a folder.
        partitioned_into: The number passed to `partitioned_output`: 0 if none, -1 if it varied.
    """

    versions: Mapping[str, str] = {}
    asked: tuple[str, ...] = ()
    ran_program: bool = False
    output: str = ""
    partitioned_into: int = 0


class RunTask(Message, frozen=True, array_like=True, tag="run"):
    """A node's request to a worker process to run one task attempt.

    Attributes:
        inputs: The assignment's inputs, in its order.
        output_directory: For outputs and spilled records; used by this attempt only.
        memory_bytes_max: Maximum size of the records in memory.
        work_directory: The working directory of the user's code; used by this attempt only.
        node: The node's name, for messages.
        client: Where clients in the task reach the cluster; empty if they need a client string.
        ranges_path: The file of the assignment's `ranges`.
        blob_paths: The files of the blobs that its batch needs, by their URLs.
        variables: The environment variables with which the process must have been started.
        began_at: The wall-clock time before any input was opened.
        installer: The command that adds libraries to the node, for messages.
        inline_bytes_max: How many bytes of its outputs `Completed` may carry in place of files.
        masked: The values of secrets, which must not appear in its errors.
        marks_path: The file in which a dataset's task marks its calls; see
            `spec/calls/call_marks.py`.
        crashes: The calls that have ended earlier processes of this attempt.
        node_bytes: The memory that the node offers to all its tasks, or 0 if it is unknown.
    """

    assignment: Assignment
    pack_path: str
    inputs: tuple[LocalInput, ...]
    output_directory: str
    memory_bytes_max: int
    work_directory: str = ""
    node: str = ""
    client: str = ""
    ranges_path: str = ""
    streams: tuple[Stream, ...] = ()
    blob_paths: Mapping[str, str] = {}
    variables: Variables = ()
    check: Check | None = None
    began_at: float = 0.0
    installer: str = ""
    inline_bytes_max: int = 0
    masked: tuple[str, ...] = ()
    marks_path: str = ""
    crashes: tuple[MarkedCall, ...] = ()
    node_bytes: int = 0


class Progress(Message, frozen=True, array_like=True, tag="progress"):
    """The task is still running, and has read and produced these numbers of records."""

    records_in: int
    records_out: int
    counters: Counters = ()
    timing: Timing | None = None


class Waiting(Message, frozen=True, array_like=True, tag="waiting"):
    """Reports which of the jobs submitted by the task's process the task is now waiting for."""

    jobs: tuple[str, ...]


class Completed(Message, frozen=True, array_like=True, tag="completed"):
    """Reports that a task has ended, with its outcome and whether its process can be reused.

    Attributes:
        outcome: Finished, whose output URLs are paths in the output directory, or Failed.
        again: Whether the process may run another task of the same job.
        opaque: Outputs whose corruption no reader would detect: not record streams, not indexed.
        damaged: The number of the Stream that made the task fail, or 0.
        lasts: Whether the stage's processes are persistent (`persistent.py`). With `again`, this
            one then takes only tasks of this job and stage.
        spans_stages: Whether it takes those of the job's other stages, too.
        must_close: Whether it has objects to close, and so is asked to end before it is killed.
        inline: The bytes of the outputs that have no file, by their paths.
        has_files: Whether the output directory may exist.
    """

    outcome: Finished | Failed
    again: bool = False
    opaque: tuple[str, ...] = ()
    damaged: int = 0
    lasts: bool = False
    observed: Observed = Observed()
    spans_stages: bool = False
    must_close: bool = False
    inline: Mapping[str, bytes] = {}
    has_files: bool = True


class SideResultWanted(Message, frozen=True, array_like=True, tag="wanted"):
    """A task's request for a value that another task has stored with `put`."""

    key: str


class SideResultFound(Message, frozen=True, array_like=True):
    """The response to `SideResultWanted`, with the values that a task has stored with `put`.

    It contains all values of the last task that stored the requested key.

    Attributes:
        records: That task's record stream, which only workers decode; None if no task put the key.
            For a prefix it is an encoded list of streams, of which the last with a key counts.
        error: Why the side results cannot be read.
    """

    records: bytes | None
    error: str = ""


class InputsWanted(Message, frozen=True, array_like=True, tag="inputs"):
    """The task has read all its inputs so far, and its Assignment says that more will follow."""


class InputsArrived(Message, frozen=True, array_like=True):
    """Inputs that became available while the task ran.

    Attributes:
        inputs: The new inputs; may be empty.
        labels: One for each input.
        is_last: Whether no more will follow.
    """

    inputs: tuple[LocalInput, ...]
    labels: tuple[int, ...]
    is_last: bool
    streams: tuple[Stream, ...] = ()


class ExtentWanted(Message, frozen=True, array_like=True, tag="extent"):
    """A task's request to its node for the bytes of a stream, starting at an offset.

    With `keep`, the task will read these bytes later.

    Attributes:
        size: If set, only this many bytes are fetched, and nothing ahead.
        is_whole: Whether the task wants a copy of the whole file instead, in its present version.
        within: A range around the offset that the node must keep, since the task reads it again.
    """

    stream: int
    offset: int
    keep: bool = False
    size: int = 0
    is_whole: bool = False
    within: tuple[int, int] = (0, 0)


InterimResponse = Progress | Waiting | SideResultWanted | InputsWanted | ExtentWanted | CallRequest
"""A frame from a worker that continues with its task."""

Response = InterimResponse | Completed


OUTDATED_STATUS = 213
"""The exit status of a persistent process that leaves the task it has received to a new process."""

END_OF_JOB = encode("end of job")
"""The frame that tells an idle process to forget its job, because other jobs may follow."""


def decode_request(frame: bytes) -> RunTask:
    """Decode a node's request from a frame. Raises BadMessage."""
    return decode(frame, RunTask)


def decode_response(frame: bytes) -> Response:
    """Decode a worker's response from a frame. Raises BadMessage."""
    return decode(frame, Response)  # type: ignore[arg-type]  # a union is a type to msgspec, not to mypy


def waits_for_node(frame: bytes) -> bool:
    """Return True if the worker needs the node's reply to this frame before it can continue."""
    return frame[1:].startswith((encode("inputs"), encode("extent")))


def escape_surrogates(text: str) -> str:
    """Escape the lone surrogates in a string, which cannot be encoded as UTF-8."""
    return text.encode("utf-8", "backslashreplace").decode()


__all__ = [
    "RunTask",
    "END_OF_JOB",
    "Check",
    "Observed",
    "IN_FOLDER",
    "LocalInput",
    "InputKind",
    "Progress",
    "Waiting",
    "SideResultWanted",
    "SideResultFound",
    "InputsWanted",
    "InputsArrived",
    "Extent",
    "ExtentWanted",
    "Stream",
    "waits_for_node",
    "InterimResponse",
    "Completed",
    "Response",
    "decode_request",
    "decode_response",
    "encode",
    "escape_surrogates",
    "BadMessage",
]
