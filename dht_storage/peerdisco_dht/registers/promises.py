"""What a proposer remembers of its last round on each register. Pure.

It lets the next round skip phase one and the decoding of the value; forgetting it costs a round
trip. The oldest are evicted beyond a number and a total size: the content of a long tag takes
megabytes.
"""

from __future__ import annotations

from collections import OrderedDict
from dataclasses import dataclass

from peerdisco_dht.layout.cache import QuorumSets
from peerdisco_dht.registers.messages import Ballot
from peerdisco_dht.registers.value import DecodedValue

PROMISES_MAX = 4096
PROMISES_BYTES_MAX = 32 << 20
"""Counted in encoded bytes; a decoded value takes several times as much memory."""


@dataclass(frozen=True, slots=True)
class Promise:
    """A ballot that a quorum has promised us, and the value chosen before it.

    Attributes:
        sets: A quorum of these has promised it.
        ballot: The next ballot.
        size: Bytes of the encoded value.
    """

    sets: QuorumSets
    ballot: Ballot
    opened: DecodedValue
    size: int = 0


class Promises:
    """The newest promises, by the names of their registers."""

    def __init__(self) -> None:
        self._promises: OrderedDict[str, Promise] = OrderedDict()
        self._bytes = 0

    def keep(self, name: str, promise: Promise) -> None:
        """Remember a promise, and forget the oldest beyond the limits; the newest one stays."""
        self.take(name)
        self._promises[name] = promise
        self._bytes += promise.size
        while len(self._promises) > 1 and (
            len(self._promises) > PROMISES_MAX or self._bytes > PROMISES_BYTES_MAX
        ):
            self.take(next(iter(self._promises)))

    def take(self, name: str) -> Promise | None:
        """The promise of a register, which is good for one round."""
        promise = self._promises.pop(name, None)
        if promise is not None:
            self._bytes -= promise.size
        return promise
