"""Keeps a user's code away from real clusters and tables while that code runs for a simulation.

`peerdisco simulate job` forbids all clusters. `peerdisco simulate program` has a *supervisor*,
which every process asks before it connects to a node or writes outside the cluster. Next:
`simulations/peerdisco_sim/userprogram/supervisor.py`.
"""

import os
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Literal

import msgspec

from peerdisco.client.errors import BadJob
from peerdisco_common.urls import FILE, TAG, file_path

VARIABLE = "PEERDISCO_SIMULATING"
"""An environment variable also reaches the threads and the processes that the code starts.

Its value is 1, or `SOCKET_PREFIX` and the name of the supervisor's abstract Unix socket.
"""
SOCKET_PREFIX = "@"
REPLY_S_MAX = 600.0
"""How long a process waits for the supervisor, which may be restarting nodes."""

EventKind = Literal["connect", "write", "submit", "task", "written", "end"]


class Event(msgspec.Struct, frozen=True):
    """Something that a process reports to the supervisor, before it waits for the reply.

    Attributes:
        subject: An address, a location, a stage, or the description of a step.
        stack: The program's lines that have led to the event, outermost first.
    """

    kind: EventKind
    subject: str = ""
    job: str = ""
    stack: tuple[str, ...] = ()
    pid: int = msgspec.field(default_factory=os.getpid)


def forbid_clusters() -> None:
    """Refuse all further requests that this process or its children send to a cluster."""
    os.environ[VARIABLE] = "1"


@contextmanager
def without_clusters() -> Iterator[None]:
    """Apply `forbid_clusters` until the end of a `with` block."""
    before = os.environ.get(VARIABLE)
    forbid_clusters()
    try:
        yield
    finally:
        os.environ.pop(VARIABLE, None)
        if before is not None:
            os.environ[VARIABLE] = before


def refuse_if_simulating() -> None:
    """Raise BadJob if this process is loading or running a job for a simulation."""
    if VARIABLE in os.environ and not is_supervised():
        raise BadJob(
            "a simulation must not use a real cluster or change a real table, so this call was "
            "refused. Loading a job runs the top-level code of its file: move such calls under "
            '`if __name__ == "__main__":`, and keep them out of the functions of the job'
        )


def is_supervised() -> bool:
    """Return True if this process belongs to `peerdisco simulate program`."""
    return os.environ.get(VARIABLE, "").startswith(SOCKET_PREFIX)


def check_write(target: str | os.PathLike[str]) -> None:
    """Raise BadJob if a simulated program must not write to this path or URL."""
    if is_supervised() and target and not os.fspath(target).startswith(TAG):
        check_allowed("write", normalize_location(os.fspath(target)))


def normalize_location(target: str) -> str:
    """Return the real path of a local file or folder, or else a URL without its credentials."""
    from peerdisco.client.table_ids import identify_url  # It is slow to import.

    if target.startswith(FILE):
        target = file_path(target)
    elif target.startswith("postgres") and "://" in target:
        return target  # It cannot contain a password, and its query may name the server.
    elif "://" in target:
        return identify_url(target).rstrip("/")
    return os.path.realpath(os.path.expanduser(target))


def check_allowed(kind: Literal["connect", "write"], subject: str) -> None:
    """Raise BadJob if this process has a supervisor that refuses a connection or a write."""
    if is_supervised() and (refusal := report(Event(kind, subject))):
        raise BadJob(refusal)


def report(event: Event) -> str:
    """Send an event to the supervisor, and return its objection, or "" if it has none."""
    try:
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(REPLY_S_MAX)
            connection.connect("\0" + os.environ[VARIABLE].removeprefix(SOCKET_PREFIX))
            connection.sendall(msgspec.json.encode(event) + b"\n")
            with connection.makefile("rb") as reply:
                return msgspec.json.decode(reply.readline(), type=str)
    except OSError, msgspec.DecodeError:
        return (
            "this process belongs to a simulation that has ended, so it can neither use a cluster "
            f"nor write tables. Outside a simulation, unset {VARIABLE}"
        )
