"""`FileCheck`: compares this node's index with the names and sizes of its files.

A copy counts only while it is on the disk, but files can vanish without the index knowing, for
example when a data directory is moved incompletely. All files are therefore checked after a start.
Afterwards, the check continues slowly, and becomes fast again when it finds a difference. No file
is read; `scrub.py` verifies the contents.

The index keeps the row of a missing file, so a file that an operator puts back counts again.
"""

import asyncio
import logging
import math
from collections.abc import Callable, Iterable

from peerdisco_common.background import each
from peerdisco_dht.blobs.blob_store import BlobStore, file_path
from peerdisco_dht.blobs.messages import BATCH_MAX, BlobRow, Where
from peerdisco_dht.context import StorageContext

logger = logging.getLogger(__name__)

PAGE_INTERVAL_S = 10.0
"""The pause between two pages of the index, while no difference is known."""
REPORTED_S = 86400.0
"""How long a node reports that it has found missing files."""


class FileCheck:
    """Finds the files that have vanished, have changed their size, or have been put back.

    Args:
        on_returned: Called with each blob whose file has been put back.

    Attributes:
        is_done: True once all files have been checked since the node started.
    """

    def __init__(
        self, context: StorageContext, blob_store: BlobStore, on_returned: Callable[[str], None]
    ) -> None:
        self.is_done = False
        self._context = context
        self._blob_store = blob_store
        self._on_returned = on_returned
        self._missing = 0
        self._reported_until = -math.inf
        blob_store.on_missing(self._note_missing)

    def count_missing(self) -> int:
        """Return how many files this node has recently found missing from its disk."""
        return self._missing if asyncio.get_running_loop().time() < self._reported_until else 0

    async def run(self) -> None:
        """Check the files until cancelled."""
        while True:
            await self._check_all()
            self.is_done = True
            after = ""
            missing = self._missing
            differs = False
            while not differs and missing == self._missing:
                await asyncio.sleep(PAGE_INTERVAL_S)
                after, differs = await self._check_page(after)

    async def check(self, blobs: Iterable[str]) -> None:
        """Check the files of up to BATCH_MAX blobs now. Raises OSError if that fails."""
        await self._check_rows((blob, row) for blob in blobs if (row := self._blob_store.row(blob)))

    def _note_missing(self, blob: str) -> None:
        if not self.count_missing():
            logger.warning(f"event=files_missing first={file_path(blob)}")
        self._missing = self.count_missing() + 1
        self._reported_until = asyncio.get_running_loop().time() + REPORTED_S

    async def _check_all(self) -> None:
        missing = self._missing
        after, _ = await self._check_page("")
        while after:
            after, _ = await self._check_page(after)
        if missing != self._missing:
            logger.warning(f"event=files_checked missing={self._missing}")

    async def _check_page(self, after: str) -> tuple[str, bool]:
        """Check the blobs that follow the ID `after` in the index.

        Returns the ID at which to continue, which is empty at the end of the index, and whether the
        index had to be corrected.
        """
        rows = self._blob_store.scan(after, BATCH_MAX)
        try:
            differs = await self._check_rows(rows)
        except OSError as error:  # A later pass tries again.
            logger.warning(f"event=files_not_checked {error=}")
            differs = False
        await asyncio.sleep(0)
        return rows[-1][0] if rows and self._has_more(rows[-1][0]) else "", differs

    async def _check_rows(self, rows: Iterable[tuple[str, BlobRow]]) -> bool:
        """Compare rows of the index with their files. Return True if any had to be corrected."""
        files = {blob: row for blob, row in rows if row.where is Where.FILE or row.awaits_file}
        differing: list[str] = []
        sizes = await self._context.disk.sizes([*map(file_path, files)]) if files else []
        for (blob, row), size in zip(files.items(), sizes, strict=True):
            if (size == row.size) == row.awaits_file:
                differing.append(blob)
            elif row.awaits_file and not self.is_done:
                self._blob_store.report_lost(blob)  # The request was lost in the restart.
        await each(differing, self._correct, BATCH_MAX)
        return bool(differing)

    def _has_more(self, after: str) -> bool:
        return self._blob_store.count(after, 1)[0] > 0

    async def _correct(self, blob: str) -> None:
        if await self._blob_store.check_file(blob):
            self._on_returned(blob)
