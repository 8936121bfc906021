"""The exceptions that clients raise.

Pure: it does no I/O and reads no clock.

The base class and the exit codes are in `peerdisco.errors`.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, NoReturn

from peerdisco.errors import CommError, NoCluster, PeerdiscoError, TimedOut
from peerdisco.spec.wire_versions import OLDEST_RELEASE
from peerdisco_common.terminal import escape_text
from peerdisco_common.urls import mask_web_logins

if TYPE_CHECKING:
    from peerdisco.client.backup.reports import Report
    from peerdisco_common.rest.jobs import ErrorView


class JobError(PeerdiscoError):
    """The job failed or was killed.

    Attributes:
        job: The name of the job.
        error: Details of the cause, or None if the cluster has no details.
        hint: The last line of the message, which explains how to resume the job. It is empty if the
            job cannot be resumed.
        shell_hint: The same hint, written for the command line.
    """

    exit_code = 3
    hint = shell_hint = ""

    def __init__(self, job: str, message: str, error: "ErrorView | None" = None) -> None:  # noqa: UP037
        super().__init__(job, message, error)
        self.job = job
        self.message = mask_web_logins(message)
        self.error = error

    def __repr__(self) -> str:
        """Hide the login of the input's URL, which `error` keeps for programs."""
        return mask_web_logins(super().__repr__())

    def __str__(self) -> str:
        """Return the message with the user's traceback from the node, escaped for a terminal."""
        return escape_text("\n".join(filter(None, [self._text(), self.hint])))

    def _render_traceback_(self) -> list[str]:
        """Return the traceback lines for IPython to display.

        They show the user's code as it ran on the node, instead of the client's frames.
        """
        if self.error is None or not self.error.traceback:
            return f"{type(self).__name__}: {self}".splitlines()
        heading = f"Job {self.args[0]} failed"
        if self.message not in self.error.traceback:
            heading += f": {self.message}"
        lines = [self.error.traceback.rstrip(), "", heading, *self.circumstances(), self.hint]
        return escape_text("\n".join(lines)).splitlines()

    def _for_shell(self) -> str:
        return escape_text("\n".join(filter(None, [self._text(), self.shell_hint])))

    def _text(self) -> str:
        heading = f"Job {self.job} failed: {self.message}"
        if self.error is None:
            return heading
        lines = [heading, *self.circumstances(with_input=True)]
        if self.error.traceback:
            lines += ["", self.error.traceback.rstrip()]
        return "\n".join(lines)

    def circumstances(self, *, with_input: bool = False) -> list[str]:
        """Return lines that describe where the job failed: the task, node, input and record.

        If the position in the input file is known, it replaces the input and record, unless
        `with_input` is set.
        """
        error = self.error
        if error is None:
            return []
        where = [f"in {error.stage} task {error.task}"] if error.stage else []
        if error.node:
            where.append(f"on node {error.node}")
        # Records are shown counted from 1, as editors and `sed -n` count lines.
        record = f"record {error.record + 1} of " if error.record >= 0 else ""
        lines = ["  " + " ".join(where)] if where else []
        at = f"at {record}{error.input or 'its input'}"
        if error.place:
            lines += [f"  at {error.place}", *[f"  (the task was {at})"] * with_input]
        elif error.input or record:
            lines.append(f"  {at}")
        return list(map(mask_web_logins, lines))


class StillRunning(TimedOut, TimeoutError):
    """The wait for a job timed out while the job was still running.

    This exception is also a TimeoutError, which is what futures raise.
    """


class Refused(CommError):
    """A node rejected the request. Sending the request to another node will not help.

    Attributes:
        status: The HTTP status code.
    """

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message, code=status)
        self.args = (status, message)  # for copy and pickle
        self.status = status
        self.message = message

    def __str__(self) -> str:
        """Return the node's message, escaped for a terminal."""
        return escape_text(self.message)


def refuse_outdated_node() -> NoReturn:
    """Raise Refused, because a response shows that a very old node has ignored some options."""
    raise Refused(
        501, f"the node runs a release before {OLDEST_RELEASE}. Upgrade the cluster first"
    )


class NotFound(Refused):
    """There is no such job, tag or blob."""


class TokenNeeded(Refused):
    """The tag is protected, and the request had no valid token for it."""

    def __str__(self) -> str:
        return f"{super().__str__()}; set DDFS_READ_TOKEN or DDFS_WRITE_TOKEN"


class Unconfirmed(Refused):
    """The request may lose data, so it needs the user's confirmation."""

    def __str__(self) -> str:
        return f"{super().__str__()} To do so anyway, pass --yes, or force=True in Python."


class Unavailable(CommError):
    """Too few nodes responded. A requested change may or may not have been applied."""


class BadInput(PeerdiscoError):
    """An input is missing or unusable. Nothing was submitted."""

    exit_code = 2


class NoFiles(BadInput):
    """A folder is empty, or no file matches a pattern."""


class BadJob(PeerdiscoError):
    """The job's functions or options are invalid. Nothing was submitted."""

    exit_code = 2


class WriteConflict(JobError, BadJob):
    """Another write has changed the table, so this write was refused and has changed nothing.

    Read the table again, and repeat the write. `job` is empty if no job ran on the cluster.
    """

    def _text(self) -> str:
        return self.message


class WrongCluster(PeerdiscoError):
    """The node cannot prove that it belongs to the cluster named in the client string."""

    exit_code = 4


class Incomplete(PeerdiscoError):
    """A backup, restore or verification failed for some tags.

    Attributes:
        report: The report of the operation. Its `problems` attribute describes each failure.
    """

    exit_code = 6

    def __init__(self, message: str, report: "Report") -> None:  # noqa: UP037
        super().__init__(message, report)
        self.report = report

    def __str__(self) -> str:
        return escape_text(self.args[0])


__all__ = [
    "PeerdiscoError",
    "NoCluster",
    "TimedOut",
    "StillRunning",
    "JobError",
    "Refused",
    "NotFound",
    "TokenNeeded",
    "Unavailable",
    "BadInput",
    "BadJob",
    "WriteConflict",
    "WrongCluster",
    "Incomplete",
]


@contextmanager
def as_bad_input() -> Iterator[None]:
    """Convert a BadRecord error in the `with` block to BadInput.

    BadRecord is raised when records do not fit a requested format.
    """
    from peerdisco.dataflow.errors import BadRecord  # slow to import

    try:
        yield
    except BadRecord as error:
        raise BadInput(str(error)) from error.__cause__
