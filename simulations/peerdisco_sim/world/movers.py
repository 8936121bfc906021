"""Simulates movers, the daemon's data transfer processes, on the node's own loop and disk.

A transfer is therefore subject to all simulated network and disk faults, and to the faults in
`MoverFaults`. `tests/peerdisco/host/test_movers.py` runs the same tests on simulated and real
movers.
"""

import asyncio
from collections import Counter
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import aclosing, suppress
from dataclasses import dataclass, field

from blake3 import blake3

from peerdisco.machine import Disk, FileWriter, NoMovers, PeerPort
from peerdisco.node.runner.spool import read_file
from peerdisco.spec.shuffle.moves import PIECE_BYTES, FileRange, MoversConfig, check_served
from peerdisco_common.codec import decode, encode
from peerdisco_sim.world.node import Device

READ = "movers/read"


@dataclass(slots=True)
class MoverFaults(Device):
    """The probabilities of faults in a machine's data transfer processes (movers).

    This is a `Device`, so it survives restarts.

    Attributes:
        crash, hang: The chance of each, for every piece that a mover reads or writes.
        marks: The rare branches that its movers have reached.
    """

    draw: Callable[[], float] = float
    crash: float = 0.0
    hang: float = 0.0
    marks: Counter[str] = field(default_factory=Counter)


class SimMovers(NoMovers):
    """Transfers data for one simulated node, in place of real mover processes."""

    def __init__(
        self, disk: Disk, faults: MoverFaults, peers: PeerPort, config: MoversConfig
    ) -> None:
        self.bytes_min = config.bytes_min
        self.faults = faults
        self._disk = disk
        self._peers = peers
        self._timeout_s = config.timeout_s
        peers.serve_fetch(READ, self._serve)

    async def copy(
        self,
        node: str,
        ranges: Sequence[FileRange],
        target: FileWriter | asyncio.Transport | None,
        hashes: Sequence[bytes] = (),
    ) -> AsyncGenerator[int]:
        assert not isinstance(target, asyncio.Transport), "these movers take no client"
        with suppress(OSError):
            async with aclosing(self._pieces(node, ranges)) as pieces:
                async for number, piece, digest in pieces:
                    if hashes and digest and not digest.startswith(hashes[number]):
                        return
                    if target is not None:
                        await target.write([piece])
                    yield len(piece)
            self.faults.marks["mover.copied"] += node != self._peers.me

    async def hash(self, ranges: Sequence[FileRange]) -> bytes:
        with suppress(OSError):
            return b"".join([digest async for *_, digest in self._pieces(self._peers.me, ranges)])
        return b""

    async def _pieces(
        self, node: str, ranges: Sequence[FileRange]
    ) -> AsyncGenerator[tuple[int, bytes, bytes]]:
        """Yield `(range index, piece, hash)`. The hash is empty except for a range's last piece."""
        held = bytearray()
        source = self._read(ranges) if node == self._peers.me else self._fetch(node, ranges)
        async with aclosing(source):
            for number, (_, _, size) in enumerate(ranges):
                hasher = blake3()
                for left in range(size, 0, -PIECE_BYTES) or [0]:
                    while len(held) < (count := min(left, PIECE_BYTES)):
                        held += await anext(source)
                    hasher.update(piece := bytes(held[:count]))
                    del held[:count]
                    await self._survive()
                    yield number, piece, hasher.digest() if count == left else b""
            await anext(source, None)

    async def _fetch(self, node: str, ranges: Sequence[FileRange]) -> AsyncGenerator[bytes]:
        async with self._peers.fetch(node, READ, encode(ranges), timeout=self._timeout_s) as pieces:
            async for piece in pieces:
                yield piece

    async def _serve(self, _peer: str, body: bytes) -> AsyncGenerator[bytes]:
        for file_range in decode(body, tuple[FileRange, ...]):
            check_served(file_range[0])
            async with aclosing(self._read([file_range])) as pieces:
                async for piece in pieces:
                    await self._survive()
                    yield piece

    async def _read(self, ranges: Sequence[FileRange]) -> AsyncGenerator[bytes]:
        for path, offset, size in ranges:
            async with aclosing(read_file(self._disk, path, offset, offset + size)) as pieces:
                async for piece in pieces:
                    yield piece

    async def _survive(self) -> None:
        """Possibly make the simulated data transfer process crash or hang now.

        A crash raises OSError at once. A hang raises OSError after the timeout.
        """
        faults = self.faults
        if (chance := faults.hang + faults.crash) and (drawn := faults.draw()) < chance:
            faults.marks["mover.lost"] += 1
            if drawn < faults.hang:
                await asyncio.sleep(self._timeout_s)
            raise ConnectionResetError("the data transfer process has ended")
