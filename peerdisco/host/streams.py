"""Standard streams that were closed when this process started, or cannot be written.

Some service managers and launchers close them. The next file or socket would then get descriptor 1
or 2, and with it everything that, for instance, a C library writes there.
"""

from __future__ import annotations

import errno
import io
import os
import sys
from typing import NoReturn


def open_standard_streams() -> None:
    """Open descriptors 0, 1 and 2 if they are closed, and set `sys.stdin` and the others.

    Output is discarded. Reading fails, since a closed input must not look like an empty file.
    """
    for number, name in enumerate(("stdin", "stdout", "stderr")):
        try:
            os.fstat(number)
        except OSError:
            # A new descriptor gets the lowest free number, which is this one.
            os.set_inheritable(os.open(os.devnull, os.O_RDWR), True)
        if getattr(sys, name) is None:
            setattr(sys, name, _failing_input() if name == "stdin" else _discarding_output(number))


def drop_unwritten_errors() -> None:
    """Discard what standard error cannot take, as on a full disk: Python would exit with 120."""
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
