"""The JSON messages of the REST API about runs; see `messages.py` for the rules."""

from peerdisco_common.rest.messages import View
from peerdisco_common.rest.schedules import SkippedView


class PurgedJob(View, frozen=True, kw_only=True):
    """The summary of a job that was deleted while the program that submitted it was running.

    Attributes:
        outcome: `done` or `failed`; empty if the job was stopped before it could end.
    """

    name: str
    outcome: str = ""
    submitted_at: float = 0.0
    finished_at: float = 0.0


class RunView(View, frozen=True, kw_only=True):
    """The extra status fields of a run, which is a job that executes a whole program.

    Attributes:
        attempts: How many times the program has been started.
        exit_status: The program's exit status. It is null if the program is running or was killed.
        jobs: The names of the jobs that the program has submitted, oldest first.
        purged_jobs: Summaries of the submitted jobs that were deleted at the end of the run.
        files: The number of files that the program has left, and that are kept with the run.
        listed_files: The names and sizes of up to 100 of these files, the smallest first. It is
            empty for a read-only token.
        skipped: The bad files and records that a scheduled run has left out, if any. All its files
            count as new.
    """

    attempts: int = 0
    exit_status: int | None = None
    jobs: tuple[str, ...] = ()
    purged_jobs: tuple[PurgedJob, ...] = ()
    files: int = 0
    listed_files: tuple[tuple[str, int], ...] = ()
    skipped: SkippedView | None = None


class OutputChunkView(View, frozen=True, kw_only=True):
    """Bytes that a program has printed to `stream`, which is `stdout` or `stderr`.

    Attributes:
        time: When the bytes were printed, in whole seconds since the epoch; 0 if that is unknown.
    """

    stream: str
    data: bytes
    time: int = 0


class OutputPage(View, frozen=True, kw_only=True):
    """One page of the output that a program has printed while running on the cluster.

    Attributes:
        next: The value of `after` with which to request the following part.
        is_last: Whether the run has ended and has no further output.
    """

    chunks: tuple[OutputChunkView, ...] = ()
    next: int = 0
    is_last: bool = False
