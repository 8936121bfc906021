"""Runs the subprocesses of a build, collects their output, and ensures they die with the node."""

import asyncio
import os
import re
import signal
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from peerdisco.host.uv import without_credentials
from peerdisco.worker.process.priority import lower_priority

LINES_MAX = 12
LINE_BYTES_MAX = 1 << 20
SHOWN_CHARACTERS_MAX = 300
SECRET_CHARACTERS_MIN = 6
"""Shorter secrets are not masked, since they would match parts of harmless words."""

_GUARD = """
read _ || exit 1
exec 3<&0 </dev/null
{ read _ <&3; kill -s KILL 0; } >/dev/null 2>&1 &
"$@" 3<&-
status=$?
kill $!; wait $! 2>/dev/null
exit $status
"""
"""A shell script that runs a command, and kills its process group when standard input closes.

The node holds the only writing end of that pipe, so the pipe closes when the node dies. The script
first waits for a line, which the node sends once it has set the niceness that the command inherits.
"""

_SECRET_NAME = re.compile(r"PASSWORD|TOKEN|SECRET", re.IGNORECASE)
_INNER_PATH = re.compile(r"(\bhttps?://[^/\s]+)/[^\s`'\")]+(/[^/\s`'\")]+)")


class ProgramResult(NamedTuple):
    """A program's exit status and its last lines of output, which may contain credentials."""

    status: int
    lines: tuple[str, ...]

    @property
    def error_text(self) -> str:
        """The last lines of output with credentials masked, for use in error messages."""
        return "\n".join(map(redact, self.lines)) or f"it ended with status {self.status}"


async def run_program(
    command: Sequence[str | Path],
    folder: Path,
    variables: Mapping[str, str],
    on_line: Callable[[str], object] = lambda _: None,
    *,
    niceness: int = 0,
) -> ProgramResult:
    """Run a command in `folder`, calling `on_line` for each line that it prints.

    Cancellation kills the command's whole process group. Raises OSError if no process can start.
    """
    read_end, write_end = os.pipe()
    try:
        process = await asyncio.create_subprocess_exec(
            *("/bin/sh", "-c", _GUARD, "sh", *command),
            stdin=read_end,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
            cwd=folder,
            env=variables,
            start_new_session=True,
            umask=0o022,  # for `--worker-user`; the folder above keeps others out
        )
        assert process.stdout is not None
        try:
            lower_priority(niceness, process.pid)
            os.write(write_end, b"\n")
            lines = await _read_last_lines(process.stdout, on_line)
            return ProgramResult(await process.wait(), lines)
        except BaseException:
            with suppress(ProcessLookupError, PermissionError):
                os.killpg(process.pid, signal.SIGKILL)
            await process.wait()
            raise
    finally:
        os.close(read_end)
        os.close(write_end)


def redact(line: str) -> str:
    """Return a line of output with its credentials masked, shortened for display."""
    # Some indexes put their token in the URL's path, so only the last segment is kept.
    line = _INNER_PATH.sub(r"\1/...\2", without_credentials(line))
    for name, value in os.environ.items():
        if _SECRET_NAME.search(name) and len(value) >= SECRET_CHARACTERS_MIN:
            line = line.replace(value, "****")
    return line[:SHOWN_CHARACTERS_MAX]


async def _read_last_lines(
    output: asyncio.StreamReader, on_line: Callable[[str], object]
) -> tuple[str, ...]:
    last_lines: deque[str] = deque(maxlen=LINES_MAX)
    partial_line = b""
    while True:
        data = await output.read(LINE_BYTES_MAX)
        # At the end of the stream, an added newline completes the last line.
        *raw_lines, partial_line = (partial_line + (data or b"\n")).split(b"\n")
        partial_line = partial_line[:LINE_BYTES_MAX]
        for raw_line in raw_lines:
            if line := raw_line.decode(errors="replace").rstrip():
                last_lines.append(line)
                on_line(line)
        if not data:
            return tuple(last_lines)
