"""Plain registers by key, which store job records and other small replicated values.

This is the public interface; the protocol is in `proposer.py` and `acceptor.py`. Each register is
linearizable by itself; nothing is promised about the order between two of them.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import TypeVar

from peerdisco_common.codec import encode
from peerdisco_dht.errors import Forgotten
from peerdisco_dht.registers.messages import Operation, Result
from peerdisco_dht.registers.plain import CompareAndSet, Create, Delete
from peerdisco_dht.registers.router import Router
from peerdisco_dht.registers.rows import AcceptorRows
from peerdisco_dht.registers.watching import Watch

T = TypeVar("T")

PREFIX = "r/"
"""The prefix of the names of plain registers, so that kinds never collide."""


@dataclass(frozen=True, slots=True)
class Versioned:
    """A value and its version, which grows with every change."""

    version: int
    value: bytes


class Registers:
    """Small replicated values; every method raises Unavailable without a quorum.

    For `is_sole`, see `Router.submit`.
    """

    def __init__(self, router: Router, rows: AcceptorRows) -> None:
        self._router = router
        self._rows = rows

    def watch(self, prefix: str, select: Callable[[bytes], T | None]) -> Watch[T]:
        """Follow this node's replicas of the registers whose keys begin with a prefix."""
        return Watch(self._rows, self._router, PREFIX + prefix, select)

    async def create(self, key: str, value: bytes, *, is_sole: bool = False) -> bytes:
        """Create the register if it does not exist; returns the current value.

        Of several concurrent creators exactly one wins, and all get its value.
        """
        operation = Operation(encode(Create(value)))
        response = await self._router.submit(PREFIX + key, operation, is_sole=is_sole)
        if response.result is Result.FORGOTTEN:
            raise Forgotten(key)
        return response.output

    async def read(self, key: str) -> Versioned | None:
        """The newest value, or None when the register does not exist."""
        value = await self._router.read(PREFIX + key)
        return None if value.data is None else Versioned(value.version, value.data)

    async def compare_and_set(
        self, key: str, expected_version: int, value: bytes, *, is_sole: bool = False
    ) -> bool:
        """Write if the version is the expected one (0: does not exist); False if it is not.

        Raises Forgotten when a retry came so late that its effect is unknown.
        """
        operation = self._router.numbered(encode(CompareAndSet(expected_version, value)))
        response = await self._router.submit(PREFIX + key, operation, is_sole=is_sole)
        if response.result is Result.FORGOTTEN:
            raise Forgotten(key)
        return response.result is Result.APPLIED

    async def delete(self, key: str) -> None:
        """Delete the register; a missing one is no error."""
        action = encode(Delete())
        response = await self._router.submit(PREFIX + key, self._router.numbered(action))
        if response.result is Result.FORGOTTEN:
            raise Forgotten(key)
