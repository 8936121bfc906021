"""Copes with standard streams that were closed when this process started, or cannot be written.

Some service managers and launchers close the standard streams. The next file or socket to be
opened would then become descriptor 1 or 2, and receive whatever a C library prints.
"""

import errno
import io
import os
import sys
from typing import NoReturn

from peerdisco_common.local_paths import is_windows


def open_standard_streams() -> None:
    """Open descriptors 0, 1 and 2 if they are closed, and set any missing streams in `sys`.

    Output to such a stream is discarded. Reading from it fails, because a closed input must not
    look like an empty file.
    """
    for number, name in enumerate(("stdin", "stdout", "stderr")):
        try:
            os.fstat(number)
        except OSError:
            # A new descriptor gets the lowest free number, which is this one.
            os.set_inheritable(os.open(os.devnull, os.O_RDWR), True)
        if getattr(sys, name) is None:
            setattr(sys, name, _failing_input() if name == "stdin" else _discarding_output(number))


def use_utf8_pipes() -> None:
    """On Windows, make redirected standard streams carry the same bytes as on other systems.

    By default they use the system's code page, and add a carriage return to every line feed.
    """
    for stream in (sys.stdin, sys.stdout, sys.stderr) if is_windows() else ():
        if isinstance(stream, io.TextIOWrapper) and not stream.isatty():
            if stream is sys.stdin:  # PowerShell may begin a pipe with a byte order mark.
                stream.reconfigure(encoding="utf-8-sig", errors=stream.errors)
            else:
                stream.reconfigure(encoding="utf-8", errors=stream.errors, newline="\n")


def drop_unwritten_errors() -> None:
    """Discard buffered error output that cannot be written, for example on a full disk.

    Python would otherwise change the exit status to 120 when its final flush fails.
    """
    try:
        sys.stderr.flush()
    except OSError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stderr.fileno())


def _discarding_output(number: int) -> io.TextIOWrapper:
    return open(number, "w", encoding="utf-8", errors="replace", closefd=False)


def _failing_input() -> io.TextIOWrapper:
    return io.TextIOWrapper(io.BufferedReader(_ClosedInput()), encoding="utf-8")


class _ClosedInput(io.RawIOBase):
    name = "<stdin>"

    def readable(self) -> bool:
        return True

    def readinto(self, _: object, /) -> NoReturn:
        raise OSError(errno.EBADF, "standard input is closed")
