"""Hides secrets in this process's command line, which `ps` shows to every user of the machine."""

from __future__ import annotations

import contextlib
import os
import re
from pathlib import Path

_TOKENS = re.compile(rb"pdc?1\.[^\0]+|(?<=://)[^/@\0]+(?=@)")
"""Join tokens, client strings, and credentials in URLs."""

_ARG_START, _ARG_END = 45, 46
"""Fields of /proc/PID/stat with the address of the arguments, counted after the program's name."""


def hide_secrets(*secrets: str) -> None:
    """Replace all tokens, and these arguments, by asterisks in what `ps` shows.

    Linux shows the memory that holds the arguments, of which `sys.argv` is a copy. On other systems
    they stay visible.
    """
    given = [re.compile(re.escape(os.fsencode(one)) + rb"(?=\0)") for one in secrets if one]
    with contextlib.suppress(OSError):
        numbers = Path("/proc/self/stat").read_text("latin-1").rpartition(")")[2].split()
        start, end = int(numbers[_ARG_START]), int(numbers[_ARG_END])
        with open("/proc/self/mem", "r+b", buffering=0) as memory:
            memory.seek(start)
            arguments = memory.read(end - start)
            hidden = arguments
            for secret in (_TOKENS, *given):
                hidden = secret.sub(_stars, hidden)
            if hidden != arguments:
                memory.seek(start)
                memory.write(hidden)


def _stars(secret: re.Match[bytes]) -> bytes:
    return b"*" * len(secret[0])
