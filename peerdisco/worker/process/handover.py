"""The protocol with which a node requests new worker processes over a Unix socket.

Each request carries the file descriptors for the new process.

Each task process gets one end of a socket for frames, a pipe for all that it prints, and one for
its stacks. The descriptor `status` stays with its parent process, which writes lines to it:

    started PID      the process runs
    fresh REASON     none was forked: ask again, for a fresh interpreter
    ended STATUS     it ended, negative for a signal; nothing follows

A pipe that closes without `ended` lost its writer, and with it the process.
"""

import os
import socket
from contextlib import suppress
from typing import NamedTuple

from peerdisco.spec.resources import Variables
from peerdisco_common.codec import LENGTH, Message, decode, encode_frame

REQUEST_BYTES_MAX = 4 << 20
OWNER_VARIABLE = "PEERDISCO_TASKS_OF"
"""Marks the processes of tasks, so that the node can end them."""
SYSTEM_CANNOT_FORK = "processes cannot be forked safely on this system"


class Descriptors(NamedTuple):
    """The file descriptors that are passed with a request for a process."""

    frames: int
    output: int
    status: int
    stacks: int

    @property
    def of_task(self) -> tuple[int, int, int]:
        return self.frames, self.output, self.stacks

    def close_of_task(self) -> None:
        for descriptor in self.of_task:
            os.close(descriptor)

    def close(self) -> None:
        for descriptor in self:
            os.close(descriptor)


class ProcessRequest(Message, frozen=True, array_like=True):
    """A request for a new process to run the tasks of one job.

    If it is sent without file descriptors, it announces that the job has ended instead.

    Attributes:
        pack: Blob id of the job pack.
        path: The pack's file, below the node's data directory.
        fresh: Why the process must be a fresh interpreter; empty when it may be forked.
        environment: If set, it replaces the environment that processes inherit from the parent.
        stage: The stage whose functions the process is likely to need. None stands for all stages.
    """

    pack: str
    path: str = ""
    fresh: str = ""
    variables: Variables = ()
    environment: dict[bytes, bytes] | None = None
    stage: int | None = None


def send(
    control: socket.socket, request: ProcessRequest, descriptors: Descriptors | None = None
) -> None:
    """Send a process request over a Unix socket, together with its file descriptors.

    The descriptors stay open in this process. Raises OSError if sending fails.
    """
    data = encode_frame(request)
    sent = socket.send_fds(control, [data], list(descriptors or ()))
    control.sendall(data[sent:])


def receive(control: socket.socket) -> tuple[ProcessRequest, Descriptors | None] | None:
    """Receive the next request and its descriptors, or return None if the socket is closed."""
    # The descriptors arrive with the first byte; read no more than the length with them.
    head, descriptors, _, _ = socket.recv_fds(control, LENGTH.size, len(Descriptors._fields))
    if not head:
        return None
    (size,) = LENGTH.unpack(head + _exactly(control, LENGTH.size - len(head)))
    assert size <= REQUEST_BYTES_MAX
    request = decode(_exactly(control, size), ProcessRequest)
    return request, Descriptors(*descriptors) if descriptors else None


def report_status(status: int, line: str) -> None:
    """Write a line to a process's status pipe, ignoring the error if the node has closed it."""
    with suppress(BrokenPipeError):
        os.write(status, f"{line}\n".encode())


def _exactly(control: socket.socket, size: int) -> bytes:
    data = b""
    while len(data) < size:
        part = control.recv(size - len(data))
        if not part:
            raise ConnectionResetError("a request was truncated")
        data += part
    return data
