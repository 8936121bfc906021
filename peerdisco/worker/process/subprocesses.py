"""Programs that a task runs: their environment, and the pipes to and from them.

They do not get the node's environment, which may hold tokens, and inherit no descriptor. They end
with the task.
"""

from __future__ import annotations

import errno
import os
import re
import selectors
import signal
import stat
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from peerdisco.functions.task import Task, this_inputs
from peerdisco.worker.foreign.user import WorkerUser
from peerdisco.worker.loading import BadFunctions
from peerdisco.worker.process.handover import OWNER_VARIABLE

READ_BYTES = 1 << 16
OUTPUT_TAIL_BYTES = 400
"""How much of a failed program's error output is included in the message."""
INPUT_CHARACTERS_MAX = 4096
"""Limits an input's URL, which may contain its whole text; the system limits each variable."""
INHERITED = ("PATH", "TZ", "LD_LIBRARY_PATH", OWNER_VARIABLE)
"""The only variables that programs get from the node. The last one lets it find and end them."""

_HERE = re.compile(r"(?<![\w./])\./[\w./+@-]+")


class ProgramFailed(BadFunctions):
    """A program of the job failed; the message has its exit code and last error output."""


def basic_environment() -> dict[str, str]:
    """The environment of every program that starts in the current directory."""
    home = os.getcwd()
    return {
        **{name: os.environ[name] for name in INHERITED if name in os.environ},
        "HOME": home,
        "TMPDIR": home,
        "LC_ALL": "C.UTF-8",  # sorts like the node
    }


def environment(extra: Mapping[str, str] | None = None) -> dict[str, str]:
    """The environment of a program of the current task."""
    return {
        **basic_environment(),
        "PEERDISCO_JOB": Task.jobname,
        "PEERDISCO_STAGE": Task.stage,
        "PEERDISCO_TASK": str(Task.taskid),
        "PEERDISCO_INPUT": " ".join(this_inputs()[:1])[:INPUT_CHARACTERS_MAX].replace("\0", ""),
        **(extra or {}),
    }


def start_shell(
    line: str,
    variables: Mapping[str, str],
    *,
    stderr: int,
    user: WorkerUser | None = None,
    own_group: bool = False,
) -> subprocess.Popen[bytes]:
    """Start a shell command with pipes to it. Raises ProgramFailed if it is too long."""
    try:
        return subprocess.Popen(  # noqa: S603 - the user's own command
            ["/bin/sh", "-c", line],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=stderr,
            bufsize=0,
            env=dict(variables),
            user=user and user.user,
            group=user and user.group,
            extra_groups=user and user.extra_groups,
            process_group=0 if own_group else None,
        )
    except OSError as error:
        if error.errno != errno.E2BIG:
            raise
        raise ProgramFailed(
            f"`{line:.100}` is too long for the system, or a variable of its environment is: "
            "send a script or its data with the job (--file, required_files)"
        ) from None


def pipe(
    line: str, source: Iterator[bytes], ok_exit: Sequence[int], variables: Mapping[str, str]
) -> Iterator[bytes]:
    """What a shell command writes to its standard output while it reads the source.

    Raises ProgramFailed.
    """
    _make_executable(line)
    process = start_shell(line, environment(variables), stderr=subprocess.PIPE)
    assert process.stdin
    assert process.stdout
    assert process.stderr
    stderr_tail, rest = b"", memoryview(b"")
    try:
        with selectors.DefaultSelector() as pipes:
            pipes.register(process.stdin, selectors.EVENT_WRITE)
            os.set_blocking(process.stdin.fileno(), False)
            for readable in (process.stdout, process.stderr):
                pipes.register(readable, selectors.EVENT_READ)
            while pipes.get_map():
                for key, _ in pipes.select():
                    if key.fileobj is process.stdin:
                        rest = rest or memoryview(next(source, b""))
                        is_over = not rest
                        try:
                            rest = rest[process.stdin.write(rest) or 0 :]
                        except BrokenPipeError:  # it has stopped reading, as `head` does
                            is_over = True
                        if is_over:
                            pipes.unregister(process.stdin)
                            process.stdin.close()
                        continue
                    data = os.read(key.fd, READ_BYTES)
                    if not data:
                        pipes.unregister(key.fileobj)
                    elif key.fileobj is process.stdout:
                        yield data
                    else:
                        os.write(2, data)
                        stderr_tail = (stderr_tail + data)[-OUTPUT_TAIL_BYTES:]
        status = process.wait()
    finally:
        process.kill()
        process.wait()
        for each in (process.stdin, process.stdout, process.stderr):
            each.close()
    if status not in ok_exit:
        raise ProgramFailed(_failure_message(line, status, stderr_tail))


def _make_executable(line: str) -> None:
    """Make the files executable that a command names as `./NAME`; file modes are not sent."""
    for name in _HERE.findall(line):
        if os.path.isfile(name) and ".." not in Path(name).parts:
            Path(name).chmod(Path(name).stat().st_mode | stat.S_IXUSR)


def _failure_message(name: str, status: int, stderr_tail: bytes) -> str:
    """Describes how a program ended."""
    how = f"exited with status {status}" if status >= 0 else f"was killed by {_signal(-status)}"
    detail = stderr_tail.decode(errors="backslashreplace").strip()
    if not detail:
        detail = "it printed no error"
        if status > 0:
            detail += (
                f"; if that is not a failure, pass --ok-exit 0,{status} or ok_exit=(0, {status})"
            )
    return f"`{name}` {how}: {detail}"


def _signal(number: int) -> str:
    try:
        return signal.Signals(number).name
    except ValueError:
        return f"signal {number}"
