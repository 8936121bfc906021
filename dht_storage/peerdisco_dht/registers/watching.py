"""`Watch`: the registers of some kind of which this node is a replica, kept in memory.

It serves queries such as "which jobs are active" without a call and without reading all rows
again. A majority has every change, so the watches of all live nodes together miss nothing. One
alone may be outdated, if its node missed a change: `refresh` corrects that.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Generic, TypeVar

from peerdisco_common.codec import BadMessage, decode
from peerdisco_dht.errors import StorageError
from peerdisco_dht.registers.messages import NamesRequest, RegisterValue
from peerdisco_dht.registers.router import Router
from peerdisco_dht.registers.rows import SCAN_ROWS, AcceptorRows

logger = logging.getLogger(__name__)

T = TypeVar("T")


class Watch(Generic[T]):
    """Follows the registers whose names begin with a prefix.

    Args:
        select: What to keep of a register's content; None for a register of no interest.

    Attributes:
        is_complete: Whether the rows from before this node's start have been read.
    """

    def __init__(
        self, rows: AcceptorRows, router: Router, prefix: str, select: Callable[[bytes], T | None]
    ) -> None:
        self.is_complete = False
        self._rows = rows
        self._router = router
        self._prefix = prefix
        self._select = select
        self._found: dict[str, T] = {}
        self._changed: dict[str, None] = {}
        """Changed registers; they are decoded on the next access, so that writes do not wait."""
        rows.subscribe(self._accepted)

    @property
    def found(self) -> Mapping[str, T]:
        """The results of `select`, by register name without the prefix."""
        changed, self._changed = self._changed, {}
        for name in changed:
            self._read(name)
        return self._found

    async def load(self) -> None:
        """Read the rows that are there already, a few at a time."""
        after = ""
        while not self.is_complete:
            page = self._rows.names(NamesRequest(self._prefix, after, SCAN_ROWS))
            for name in page.names:
                self._read(name)
            self.is_complete = not (page.more and page.names)
            after = max(page.names, default="")
            await asyncio.sleep(0)

    async def refresh(self, key: str) -> None:
        """Replace the local value by that of a majority, if one responds."""
        before = self.found.get(key)
        try:
            value = await self._router.read(self._prefix + key)
        except (StorageError, OSError) as error:
            logger.debug(f"event=refresh_failed register={self._prefix}{key} {error=}")
            return
        if self.found.get(key) is before:  # else this node has accepted a change meanwhile
            self._note(key, value)

    def _accepted(self, name: str) -> None:
        if name.startswith(self._prefix):
            self._changed[name] = None

    def _read(self, name: str) -> None:
        with suppress(BadMessage):  # the other replicas know what a corrupt row held
            data = self._rows.value(name)
            value = decode(data, RegisterValue) if data else RegisterValue()
            self._note(name.removeprefix(self._prefix), value)

    def _note(self, key: str, value: RegisterValue) -> None:
        selected = None
        with suppress(BadMessage):
            selected = None if value.data is None else self._select(value.data)
        if selected is None:
            self._found.pop(key, None)
        else:
            self._found[key] = selected
