"""The temporary file in which a blob is written before it enters the store."""

from collections.abc import Sequence

from peerdisco_dht.ports import Writer

BATCH_BYTES = 2 << 20
"""Writes are buffered up to this size, because each one costs a thread switch."""


class Spool:
    """A temporary file that receives a blob's data until the blob is complete and verified."""

    def __init__(self, path: str, writer: Writer) -> None:
        self.path = path
        self.writer = writer
        self._waiting: list[bytes] = []
        self._waiting_bytes = 0

    async def write(self, parts: Sequence[bytes]) -> None:
        """Append `parts` to the file. Small writes are buffered."""
        self._waiting += parts
        self._waiting_bytes += sum(map(len, parts))
        if self._waiting_bytes >= BATCH_BYTES:
            await self.flush()

    async def finish(self) -> None:
        """Sync and close the file."""
        await self.flush()
        await self.writer.sync()
        await self.writer.close()

    async def flush(self) -> None:
        batch = self._waiting
        self._waiting = []
        self._waiting_bytes = 0
        if batch:
            await self.writer.write(batch)
