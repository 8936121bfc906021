"""`Watch`: an in-memory view of the registers that this node stores under a prefix.

A watch answers questions such as "which jobs are active?" without a remote call or a scan of the
disk. Every committed change is on a majority, so the watches of all live nodes together miss
nothing. A single watch is outdated if its node has missed a change, which `refresh` corrects.
"""

import asyncio
import logging
from collections.abc import Callable, Mapping
from contextlib import suppress

from peerdisco_common.codec import BadMessage, decode
from peerdisco_dht.errors import StorageError
from peerdisco_dht.registers.messages import NamesRequest, RegisterValue
from peerdisco_dht.registers.router import Router
from peerdisco_dht.registers.rows import SCAN_ROWS, AcceptorRows

logger = logging.getLogger(__name__)


class Watch[T]:
    """A local, possibly outdated view of the replicated keys whose names begin with a prefix.

    The view contains only the keys that this node stores.

    Args:
        select: Converts a key's content to what the view keeps, or returns None to omit the key.
        observer: Called promptly for each loaded or changed key, with the key, what the view keeps
            of it, and whether it exists.

    Attributes:
        is_complete: True once `load` has read the keys that were already on disk.
    """

    def __init__(
        self,
        rows: AcceptorRows,
        router: Router,
        prefix: str,
        select: Callable[[bytes], T | None],
        observer: Callable[[str, T | None, bool], None] | None = None,
    ) -> None:
        self._observer = observer
        self.is_complete = False
        self._rows = rows
        self._router = router
        self._prefix = prefix
        self._select = select
        self._found: dict[str, T] = {}
        self._changed: dict[str, None] = {}
        """The changed registers. They are decoded on the next access, so writes do not wait."""
        rows.subscribe(self._on_change)

    @property
    def found(self) -> Mapping[str, T]:
        """A mapping from each watched key's name, without the prefix, to its selected data."""
        self._load_changes()
        return self._found

    def _load_changes(self) -> None:
        changed = self._changed
        self._changed = {}
        for name in changed:
            self._load_row(name)

    async def load(self) -> None:
        """Add the keys that are already on disk to the view, one page at a time."""
        after = ""
        while not self.is_complete:
            page = self._rows.list_names(NamesRequest(self._prefix, after, SCAN_ROWS))
            for name in page.names:
                self._load_row(name)
            self.is_complete = not (page.more and page.names)
            after = max(page.names, default="")
            await asyncio.sleep(0)

    async def refresh(self, key: str) -> None:
        """Update one entry of the view with a quorum read. If the read fails, the entry is kept."""
        before = self.found.get(key)
        try:
            value = await self._router.read(self._prefix + key)
        except (StorageError, OSError) as error:
            logger.debug(f"event=refresh_failed register={self._prefix}{key} {error=}")
            return
        # A change that this node accepted during the read may be newer than the result.
        if self.found.get(key) is before:
            self._update(key, value)

    def _on_change(self, name: str) -> None:
        if name.startswith(self._prefix):
            if self._observer is not None and not self._changed:
                asyncio.get_running_loop().call_soon(self._load_changes)  # The write comes next.
            self._changed[name] = None

    def _load_row(self, name: str) -> None:
        with suppress(BadMessage):  # A corrupt row is covered by the other replicas' watches.
            data = self._rows.get(name).value
            value = decode(data, RegisterValue) if data else RegisterValue()
            self._update(name.removeprefix(self._prefix), value)

    def _update(self, key: str, value: RegisterValue) -> None:
        selected = None
        with suppress(BadMessage):
            selected = None if value.data is None else self._select(value.data)
        if selected is None:
            self._found.pop(key, None)
        else:
            self._found[key] = selected
        if self._observer is not None:
            self._observer(key, selected, value.data is not None)
