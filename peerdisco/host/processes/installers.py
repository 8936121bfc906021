"""Packages the running peerdisco for installation on another machine.

This takes seconds, so `deploy/pack.py` does the work in a child process.
"""

import asyncio
import sys
import tempfile
from collections.abc import AsyncGenerator
from contextlib import suppress

PIECE_BYTES = 1 << 18
ERROR_BYTES_MAX = 4096


async def pack_installer() -> AsyncGenerator[bytes]:
    """Package the running peerdisco for another machine, and yield it in pieces. Raises OSError."""
    with (
        tempfile.TemporaryDirectory(prefix="peerdisco-installer-") as folder,
        tempfile.TemporaryFile() as errors,
    ):
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-P", "-m", "peerdisco.deploy.pack", folder),
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=errors,
            limit=PIECE_BYTES,
        )
        assert process.stdout is not None
        try:
            while piece := await process.stdout.read(PIECE_BYTES):
                yield piece
            if status := await process.wait():
                errors.seek(0)
                reason = errors.read(ERROR_BYTES_MAX).decode(errors="replace").strip()
                raise OSError(
                    f"this node cannot create an installer: {reason or f'status {status}'}"
                )
        finally:
            with suppress(ProcessLookupError):
                process.kill()
            await process.communicate()  # a full pipe would keep `wait` waiting
