"""The messages between a node and its worker processes.

The node sends a RunTask; the worker responds with any number of Progress and one Completed. The
node responds to each SideResultWanted with a SideResultFound, and to each InputsWanted with an
InputsArrived. Frames are CBOR arrays like those of `peerdisco/messages.py`. Paths are relative to
the node's data directory, which is the worker's working directory; only `file://` inputs have
absolute ones.
"""

from __future__ import annotations

import enum

from peerdisco.messages import Assignment, Failed, Finished, Split
from peerdisco_common.codec import BadMessage, Message, decode, encode


class InputKind(enum.StrEnum):
    """How the bytes of an input become entries."""

    LINES = "lines"
    RECORDS = "records"
    TEXT = "text"


class LocalInput(Message, frozen=True, array_like=True):
    """An input that the worker can open by itself.

    Attributes:
        url: Its original URL, for messages and for `map_reader`.
        kind: LINES of a text file, RECORDS of a record stream, or one TEXT, included here.
        path: The file; empty for TEXT, and for what the worker opens by its URL.
        text: The entry itself, for TEXT.
        size: Bytes, 0 when unknown.
        replicas: Further files with the same content, for when `path` cannot be opened.
        data: The content itself, of a small input that has no file.
        origin: Its display name, such as that of a file; empty if that is its URL.
        name: Of the job's named input that it is a part of.
        split: The part to read; None for all.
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


class RunTask(Message, frozen=True, array_like=True, tag="run"):
    """Run one attempt.

    Attributes:
        inputs: The assignment's inputs, in its order.
        output_directory: For outputs and spilled records; used by this attempt only.
        memory_bytes_max: Maximum size of the records in memory.
        work_directory: The working directory of the user's code; used by this attempt only.
        node: The node's name, for messages.
        client: Where clients in the task reach the cluster; empty if they need a client string.
        ranges_path: The file of the assignment's `ranges`.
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


class Progress(Message, frozen=True, array_like=True, tag="progress"):
    """The task is still running, and has read and produced these numbers of records."""

    records_in: int
    records_out: int


class Completed(Message, frozen=True, array_like=True, tag="completed"):
    """The task is over.

    Attributes:
        outcome: Finished, whose output URLs are paths in the output directory, or Failed.
        again: Whether the process may run another task of the same job.
        opaque: Outputs whose corruption no reader would detect: not record streams, not indexed.
    """

    outcome: Finished | Failed
    again: bool = False
    opaque: tuple[str, ...] = ()


class SideResultWanted(Message, frozen=True, array_like=True, tag="wanted"):
    """The task's code requests a side result of the job."""

    key: str


class SideResultFound(Message, frozen=True, array_like=True):
    """The side results of the task that `put` one under that key last.

    Attributes:
        records: The stream that it wrote, which only workers decode; None when there is none.
        error: Why they cannot be read.
    """

    records: bytes | None
    error: str = ""


class InputsWanted(Message, frozen=True, array_like=True, tag="inputs"):
    """The task has read all its inputs so far, and its Assignment says that more will follow."""


class InputsArrived(Message, frozen=True, array_like=True):
    """Inputs that became available while the task ran.

    Attributes:
        inputs: There may be none.
        labels: One for each input.
        is_last: Whether no more will follow.
    """

    inputs: tuple[LocalInput, ...]
    labels: tuple[int, ...]
    is_last: bool


InterimResponse = Progress | SideResultWanted | InputsWanted
"""A frame from a worker that continues with its task."""

Response = InterimResponse | Completed
"""A frame from the worker."""


def decode_request(frame: bytes) -> RunTask:
    """The request in a frame. Raises BadMessage."""
    return decode(frame, RunTask)


def decode_response(frame: bytes) -> Response:
    """The response in a frame. Raises BadMessage."""
    return decode(frame, Response)  # type: ignore[arg-type]  # a union is a type to msgspec, not to mypy


def escape_surrogates(text: str) -> str:
    """The text with its lone surrogates escaped, since these cannot be encoded as UTF-8."""
    return text.encode("utf-8", "backslashreplace").decode()


__all__ = [
    "RunTask",
    "LocalInput",
    "InputKind",
    "Progress",
    "SideResultWanted",
    "SideResultFound",
    "InputsWanted",
    "InputsArrived",
    "InterimResponse",
    "Completed",
    "Response",
    "decode_request",
    "decode_response",
    "encode",
    "escape_surrogates",
    "BadMessage",
]
