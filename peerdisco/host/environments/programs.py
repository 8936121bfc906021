"""Runs uv and other programs of a build, which end with the node, and passes on what they print."""

from __future__ import annotations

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

LINES_MAX = 12
LINE_BYTES_MAX = 1 << 20
SHOWN_CHARACTERS_MAX = 300
SECRET_CHARACTERS_MIN = 6
"""Shorter secrets are not masked, since they would match parts of harmless words."""

_GUARD = """
exec 3<&0 </dev/null
{ read _ <&3; kill -s KILL 0; } >/dev/null 2>&1 &
"$@" 3<&-
status=$?
kill $!; wait $! 2>/dev/null
exit $status
"""
"""Runs a command, and kills its process group when standard input closes: the node has died."""

_SECRET_NAME = re.compile(r"PASSWORD|TOKEN|SECRET", re.IGNORECASE)
_INNER_PATH = re.compile(r"(\bhttps?://[^/\s]+)/[^\s`'\")]+(/[^/\s`'\")]+)")


class Ended(NamedTuple):
    """A program's exit status, and its last lines as it has printed them."""

    status: int
    lines: tuple[str, ...]

    @property
    def last_words(self) -> str:
        """The program's last lines without credentials, for error messages."""
        return "\n".join(map(shown, self.lines)) or f"it ended with status {self.status}"


async def run_program(
    command: Sequence[str | Path],
    folder: Path,
    variables: Mapping[str, str],
    on_line: Callable[[str], object] = lambda _: None,
) -> Ended:
    """Run a program in a folder. Cancelling kills it, and all that it started. Raises OSError."""
    theirs, lifeline = os.pipe()
    try:
        process = await asyncio.create_subprocess_exec(
            *("/bin/sh", "-c", _GUARD, "sh", *command),
            stdin=theirs,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
            cwd=folder,
            env=variables,
            start_new_session=True,
            umask=0o022,  # for `--worker-user`; the folder above keeps others out
        )
        assert process.stdout is not None
        try:
            lines = await _last_lines(process.stdout, on_line)
            return Ended(await process.wait(), lines)
        except BaseException:
            with suppress(ProcessLookupError, PermissionError):
                os.killpg(process.pid, signal.SIGKILL)
            await process.wait()
            raise
    finally:
        os.close(theirs)
        os.close(lifeline)


def shown(line: str) -> str:
    """Mask the credentials in a line, also in URL paths, where some indexes have their token."""
    line = _INNER_PATH.sub(r"\1/...\2", without_credentials(line))
    for name, value in os.environ.items():
        if _SECRET_NAME.search(name) and len(value) >= SECRET_CHARACTERS_MIN:
            line = line.replace(value, "****")
    return line[:SHOWN_CHARACTERS_MAX]


async def _last_lines(
    output: asyncio.StreamReader, on_line: Callable[[str], object]
) -> tuple[str, ...]:
    last: deque[str] = deque(maxlen=LINES_MAX)
    rest, is_over = b"", False
    while not is_over:
        data = await output.read(LINE_BYTES_MAX)
        is_over = not data
        *lines, rest = (rest + (data or b"\n")).split(b"\n")
        rest = rest[:LINE_BYTES_MAX]
        for line in filter(None, (one.decode(errors="replace").rstrip() for one in lines)):
            last.append(line)
            on_line(line)
    return tuple(last)
