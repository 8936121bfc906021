"""The JSON messages of the REST API about runs; see `messages.py` for the rules."""

from __future__ import annotations

from peerdisco_common.rest.messages import View


class RunView(View, frozen=True, kw_only=True):
    """The details that a run has in addition to its status as a job.

    Attributes:
        attempts: How many times the program has been started.
        exit_status: The program's exit status. It is null if the program is running or was killed.
        jobs: The names of the jobs that the program has submitted, oldest first.
    """

    attempts: int = 0
    exit_status: int | None = None
    jobs: tuple[str, ...] = ()


class OutputChunkView(View, frozen=True, kw_only=True):
    """Bytes that a program has printed to `stream`, which is `stdout` or `stderr`."""

    stream: str
    data: bytes


class OutputPage(View, frozen=True, kw_only=True):
    """A part of a run's output.

    Attributes:
        next: The value of `after` with which to request the following part.
        is_last: Whether the run has ended and has no further output.
    """

    chunks: tuple[OutputChunkView, ...] = ()
    next: int = 0
    is_last: bool = False
