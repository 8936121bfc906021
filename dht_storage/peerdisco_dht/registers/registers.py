"""`Registers`: the public interface to plain registers, which hold job records and similar values.

Each register is linearizable by itself. There are no transactions across registers. `proposer.py`
explains the protocol.
"""

from collections.abc import Callable

import msgspec

from peerdisco_common.codec import encode
from peerdisco_dht.errors import Forgotten
from peerdisco_dht.registers.messages import Operation, Result
from peerdisco_dht.registers.plain import CompareAndSet, Create, Delete
from peerdisco_dht.registers.router import Router
from peerdisco_dht.registers.rows import AcceptorRows
from peerdisco_dht.registers.watching import Watch

PREFIX = "r/"
"""The names of plain registers have this prefix, so that they never collide with those of tags."""


class Versioned(msgspec.Struct, frozen=True):
    """The value of a replicated key, and a version number that increases with every change."""

    version: int
    value: bytes


class Registers:
    """A replicated key-value store for small values, with atomic compare-and-set.

    Reads and writes raise Unavailable if a majority of the key's replicas cannot be reached. Pass
    `is_sole=True` to a write if other nodes rarely write the same key at the same time, which may
    save a remote call.
    """

    def __init__(self, router: Router, rows: AcceptorRows) -> None:
        self._router = router
        self._rows = rows

    def watch[T](self, prefix: str, select: Callable[[bytes], T | None]) -> Watch[T]:
        """Return an in-memory view of the keys on this node that begin with `prefix`.

        `select` converts a key's value to what the view keeps, or returns None to omit the key.
        """
        return Watch(self._rows, self._router, PREFIX + prefix, select)

    async def create(self, key: str, value: bytes, *, is_sole: bool = False) -> bytes:
        """Store `value` unless `key` already exists, and return the value that `key` now has.

        If several callers create a key concurrently, exactly one wins, and all receive its value.
        """
        operation = Operation(encode(Create(value)))
        response = await self._router.submit(PREFIX + key, operation, is_sole=is_sole)
        if response.result is Result.FORGOTTEN:
            raise Forgotten(key)
        return response.output

    async def read(self, key: str) -> Versioned | None:
        """Return the current value and version of `key`, or None if it does not exist."""
        value = await self._router.read(PREFIX + key)
        return None if value.data is None else Versioned(value.version, value.data)

    async def compare_and_set(
        self, key: str, expected_version: int, value: bytes, *, is_sole: bool = False
    ) -> bool:
        """Store `value` only if `key` has `expected_version`, and return True if it was stored.

        An expected version of 0 means that the key must not exist. Raises Forgotten if a retry came
        so late that the outcome of the first attempt is unknown.
        """
        operation = self._router.make_operation(encode(CompareAndSet(expected_version, value)))
        response = await self._router.submit(PREFIX + key, operation, is_sole=is_sole)
        if response.result is Result.FORGOTTEN:
            raise Forgotten(key)
        return response.result is Result.APPLIED

    async def delete(self, key: str) -> None:
        """Delete `key`. Deleting a key that does not exist is not an error."""
        operation = self._router.make_operation(encode(Delete()))
        response = await self._router.submit(PREFIX + key, operation)
        if response.result is Result.FORGOTTEN:
            raise Forgotten(key)
