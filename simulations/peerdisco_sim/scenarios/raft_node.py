"""The program of a node in the Raft scenario, which runs Raft groups and serves clients.

It uses `Groups` over plain sockets.

Links are TCP connections with frames, heartbeats are UDP datagrams, and clients open a connection
for each request. Nothing is encrypted: what is tested here is Raft. The process exits when its disk
fails, as a daemon does.
"""

import asyncio
import itertools
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import override

from peerdisco_common.codec import BadMessage, Message, decode, encode
from peerdisco_election import Dropped, Group, Groups, Network, NotLeader, RaftConfig, Unknown
from peerdisco_election.driver.ports import CHANNEL, Address
from peerdisco_sim.world.machine import open_store
from peerdisco_sim.world.node import SimNode

PORT = 8990
QUEUED_FRAMES_MAX = 256
RECONNECT_S = 0.05
WORK_TIMEOUT_S = 2.0


class LedgerRequest(Message, frozen=True, array_like=True):
    """A client's request to append `command` to a replicated list (the ledger).

    If `command` is None, the request reads the list instead.
    """

    group: str
    command: bytes | None


class LedgerResponse(Message, frozen=True, array_like=True):
    """The response to a `LedgerRequest`, with the list's entries up to the appended command.

    After a failure, `entries` is None, and `leader` may name the node to try next.
    """

    entries: tuple[str, ...] | None = None
    leader: str = ""


@dataclass(slots=True)
class GroupPlan:
    """The intended members of a group.

    Attributes:
        founders: The initial voters; the first of them is the initial leader.
        wanted: Current voters, and those that are being added.
        floor: The commit index of a member when the latest of them was asked to join.
        left: Founders that have deleted the group.
    """

    founders: Sequence[str]
    wanted: Sequence[str]
    floor: tuple[int, int] = (0, 0)
    left: dict[str, None] = field(default_factory=dict)


class LedgerMachine:
    """A state machine that appends each distinct command to a list."""

    def __init__(self) -> None:
        self.entries: list[str] = []

    def apply(self, index: int, command: bytes) -> tuple[str, ...]:  # noqa: ARG002 - election's signature
        """Append a command to the list, unless the list already contains it.

        A client repeats a command if it does not know the outcome.
        """
        entry = command.decode()
        if entry not in self.entries:
            self.entries.append(entry)
        return tuple(self.entries[: self.entries.index(entry) + 1])

    def snapshot(self) -> bytes:
        """Return the encoded list of all commands."""
        return encode(self.entries)

    def restore(self, data: bytes) -> None:
        self.entries = decode(data, list[str])


class RaftNode:
    """One process of a node, with its Raft groups and their state machines."""

    def __init__(
        self,
        machine: SimNode,
        addresses: Mapping[str, str],
        config: RaftConfig,
        plans: Mapping[str, GroupPlan],
    ) -> None:
        self.me = machine.name
        self.ledgers = {name: LedgerMachine() for name in plans}
        self._plans = plans
        self._addresses = addresses
        self._names = {address: name for name, address in addresses.items()}
        self._outgoing: dict[str, _Link] = {}
        self._tasks: asyncio.TaskGroup | None = None
        self._ended = False
        self._datagrams = _Datagrams(self._names)
        self.groups = Groups(
            self.me,
            open_store(machine, "log"),
            Network(self, self._datagrams, lambda peer: (addresses[peer], PORT)),
            machine.stream("election"),
            config,
            generation=machine.boot_number,
        )

    async def run(self) -> None:
        """Serve peers and clients until the process is killed or its disk fails."""
        loop = asyncio.get_running_loop()
        await loop.create_datagram_endpoint(
            lambda: self._datagrams, local_addr=(self._addresses[self.me], PORT)
        )
        await loop.create_server(lambda: _Incoming(self), self._addresses[self.me], PORT)
        try:
            async with asyncio.TaskGroup() as self._tasks:
                self._tasks.create_task(self._serve())
                for name in self._plans:
                    await self._take_part(name)
        except* OSError:
            pass

    async def _serve(self) -> None:
        try:
            await self.groups.run()
        finally:
            self._ended = True

    async def _take_part(self, name: str) -> None:
        plan = self._plans[name]
        if name in self.groups.names():
            self.groups.open(name, self._machine(name))
        elif self.me in plan.founders and self.me not in plan.left:
            first = plan.founders[0] == self.me
            await self.groups.create(name, plan.founders, self._machine(name), campaign=first)
        else:
            await self.join(name)

    def _machine(self, name: str) -> LedgerMachine:
        ledger = self.ledgers[name] = LedgerMachine()
        return ledger

    async def join(self, name: str) -> None:
        """Join an existing group, if this node is an intended member."""
        plan = self._plans[name]
        if self.me in plan.wanted and self.groups.get(name) is None and not self._ended:
            await self.groups.create(name, (), self._machine(name), floor=plan.floor)

    async def leave(self, name: str) -> None:
        """Delete this node's replica of a group, unless the node is meant to be a member again."""
        plan = self._plans[name]
        if self.me not in plan.wanted:
            plan.left[self.me] = None
            await self.groups.dissolve(name)

    # Links.

    def send(self, peer: str, frame: bytes) -> bool:
        link = self._outgoing.get(peer)
        if link is None:
            if self._tasks is None or self._ended:
                return False
            link = self._outgoing[peer] = _Link(self.me)
            self._tasks.create_task(self._keep(peer, link))
        return link.send(frame)

    async def _keep(self, peer: str, link: _Link) -> None:
        loop = asyncio.get_running_loop()
        while True:
            try:
                await loop.create_connection(lambda: link, self._addresses[peer], PORT)
                await link.lost.wait()
            except ConnectionRefusedError:
                self.groups.link_lost(peer)
                await asyncio.sleep(RECONNECT_S)
            except OSError:
                await asyncio.sleep(RECONNECT_S)

    # Clients.

    def respond_soon(self, request: bytes, write_frame: Callable[[bytes], None]) -> None:
        """Handle a client's request, and respond when it is done."""
        if self._tasks is not None and not self._ended:
            self._tasks.create_task(self._respond(request, write_frame))

    async def _respond(self, data: bytes, write_frame: Callable[[bytes], None]) -> None:
        request = decode(data, LedgerRequest)
        group = self.groups.get(request.group)
        response = LedgerResponse()
        if group is not None:
            try:
                response = LedgerResponse(await self._work(group, request))
            except NotLeader as error:
                response = LedgerResponse(leader=error.leader or "")
            except Dropped, Unknown:
                pass
        write_frame(encode(response))

    async def _work(self, group: Group, request: LedgerRequest) -> tuple[str, ...]:
        if request.command is None:
            await group.read_index(timeout=WORK_TIMEOUT_S)
            return tuple(self.ledgers[group.name].entries)
        result = await group.propose(request.command, timeout=WORK_TIMEOUT_S)
        assert isinstance(result, tuple)
        return result


class _Framed(asyncio.Protocol):
    """A stream protocol whose frames have a four-byte length prefix."""

    def __init__(self) -> None:
        self._buffer = bytearray()
        self.transport: asyncio.Transport | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self.transport = transport
        self._buffer.clear()

    def data_received(self, data: bytes) -> None:
        self._buffer += data
        while len(self._buffer) >= 4:
            end = 4 + int.from_bytes(self._buffer[:4])
            if len(self._buffer) < end:
                break
            frame = bytes(self._buffer[4:end])
            del self._buffer[:end]
            self.frame_received(frame)

    def write_frame(self, frame: bytes) -> None:
        if self.transport is not None and not self.transport.is_closing():
            self.transport.write(len(frame).to_bytes(4) + frame)

    def frame_received(self, frame: bytes) -> None:
        """Handle a complete frame."""


class _Link(_Framed):
    """The sending end of a link between nodes. Its first frame contains the sender's name."""

    def __init__(self, me: str) -> None:
        super().__init__()
        self._me = me
        self._waiting: list[bytes] = []
        self.lost = asyncio.Event()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self.lost.clear()
        self.write_frame(self._me.encode())
        waiting, self._waiting = self._waiting, []
        for frame in waiting:
            self.write_frame(frame)

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        self.transport = None
        self.lost.set()

    def send(self, frame: bytes) -> bool:
        if self.transport is not None:
            self.write_frame(frame)
        elif len(self._waiting) < QUEUED_FRAMES_MAX:
            self._waiting.append(frame)
        else:
            return False
        return True


class _Incoming(_Framed):
    """The receiving end of a connection from a peer, or from a client (with an empty name)."""

    def __init__(self, node: RaftNode) -> None:
        super().__init__()
        self._node = node
        self._frames = itertools.count()
        self._peer = ""

    def frame_received(self, frame: bytes) -> None:
        if next(self._frames) == 0:
            self._peer = frame.decode()
        elif self._peer:
            self._node.groups.receive(self._peer, frame)
        else:
            self._node.respond_soon(frame, self.write_frame)


class _Datagrams(asyncio.DatagramProtocol):
    """Sends and receives Raft heartbeats over UDP, identifying each sender by its address."""

    def __init__(self, names: Mapping[str, str]) -> None:
        self._names = names
        self._handler: Callable[[str, Address, bytes], None] | None = None
        self._transport: asyncio.DatagramTransport | None = None

    def subscribe(self, channel: int, handler: Callable[[str, Address, bytes], None]) -> None:
        assert channel == CHANNEL
        self._handler = handler

    def send(self, address: Address, channel: int, payload: bytes) -> bool:
        if self._transport is None or channel != CHANNEL:
            return False
        self._transport.sendto(payload, address)
        return True

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.DatagramTransport)
        self._transport = transport

    def datagram_received(self, data: bytes, addr: Address) -> None:
        sender = self._names.get(addr[0])
        if sender is not None and self._handler is not None:
            self._handler(sender, addr, data)


async def ask(address: str, request: LedgerRequest) -> LedgerResponse:
    """Send a request to a node; raises OSError when the connection fails."""
    reader, writer = await asyncio.open_connection(address, PORT)
    try:
        body = encode(request)
        writer.write((0).to_bytes(4) + len(body).to_bytes(4) + body)
        size = int.from_bytes(await reader.readexactly(4))
        return decode(await reader.readexactly(size), LedgerResponse)
    except (EOFError, BadMessage) as error:
        raise ConnectionResetError(str(error)) from None
    finally:
        writer.close()
