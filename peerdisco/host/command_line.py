"""Hides secrets in this process's command line, which `ps` shows to every user of the machine."""

import contextlib
import os
import re
from pathlib import Path

_TOKENS = re.compile(rb"pdc?1\.[^\0]+|(?<=://)[^/@\0]+(?=@)")
"""Matches join tokens, client strings, and credentials in URLs."""

# These fields of /proc/PID/stat, counted after the program's name, hold the memory addresses at
# which the arguments start and end.
_ARG_START = 45
_ARG_END = 46


def hide_secrets(*secrets: str) -> None:
    """Replace all tokens and the given `secrets` with asterisks in the command line shown by `ps`.

    This overwrites the memory from which Linux reads the command line. `sys.argv` is a copy and
    does not change. On other systems the secrets stay visible.
    """
    patterns = [
        re.compile(re.escape(os.fsencode(secret)) + rb"(?=\0)") for secret in secrets if secret
    ]
    with contextlib.suppress(OSError, IndexError):  # QEMU's emulation lacks these fields.
        fields = Path("/proc/self/stat").read_text("latin-1").rpartition(")")[2].split()
        start = int(fields[_ARG_START])
        end = int(fields[_ARG_END])
        with open("/proc/self/mem", "r+b", buffering=0) as memory:
            memory.seek(start)
            arguments = memory.read(end - start)
            masked = arguments
            for pattern in (_TOKENS, *patterns):
                masked = pattern.sub(_mask, masked)
            if masked != arguments:
                memory.seek(start)
                memory.write(masked)


def _mask(secret: re.Match[bytes]) -> bytes:
    return b"*" * len(secret[0])
