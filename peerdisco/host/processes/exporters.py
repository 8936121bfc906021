"""Starts exporters: the short-lived processes that make previews and downloads (`exporter/`)."""

import asyncio
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

from peerdisco.host.processes.variables import worker_variables
from peerdisco.host.socket_pairs import connect_to_child
from peerdisco.spec.messages.export_messages import FRAME_BYTES_MAX
from peerdisco_common.codec import LENGTH


class HostExporter:
    """The node's connection to a process that produces one preview or download."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer

    async def send(self, frame: bytes) -> None:
        with suppress(ConnectionError):  # `receive` reports that the process has ended
            self._writer.write(LENGTH.pack(len(frame)) + frame)
            await self._writer.drain()

    async def receive(self) -> bytes | None:
        try:
            (size,) = LENGTH.unpack(await self._reader.readexactly(LENGTH.size))
            return await self._reader.readexactly(size) if size <= FRAME_BYTES_MAX else None
        except asyncio.IncompleteReadError, ConnectionError:
            return None


@asynccontextmanager
async def start_exporter(memory_bytes_max: int) -> AsyncIterator[HostExporter]:
    """Start a process for a preview or download, and kill it after the block. Raises OSError."""
    ours, theirs = connect_to_child()
    with ours:
        with theirs:
            process = await asyncio.create_subprocess_exec(
                *(sys.executable, "-P", "-m", "peerdisco.exporter"),
                *(str(theirs.fileno()), str(memory_bytes_max)),
                stdin=asyncio.subprocess.DEVNULL,
                stdout=asyncio.subprocess.DEVNULL,
                env=worker_variables(),
                pass_fds=(theirs.fileno(),),
                start_new_session=True,
            )
        try:
            reader, writer = await asyncio.open_unix_connection(sock=ours, limit=1 << 20)
            try:
                yield HostExporter(reader, writer)
            finally:
                writer.transport.abort()
        finally:
            with suppress(ProcessLookupError):
                process.kill()
            await process.wait()
