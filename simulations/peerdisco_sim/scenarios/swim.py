"""Tests how quickly a thousand nodes notice a crash, running only the membership protocol.

Every node runs the real membership code over simulated datagrams. The datagrams are not encrypted,
which saves a sixth of the time, and all nodes know each other from the start. Other scenarios test
encryption and joining. A few nodes then lose power. All other nodes must notice in time, and must
not declare any running node dead.
"""

import asyncio
import hashlib
from base64 import b32encode
from contextlib import closing

from peerdisco_gossip import (
    Datagrams,
    GossipConfig,
    KeyRing,
    Membership,
    MemberState,
    PacketCipher,
    open_asyncio_port,
)
from peerdisco_gossip.keys import ID_BYTES, KEY_BYTES, SALT_BYTES, id_from_bytes
from peerdisco_gossip.messages import MemberList, Row, decode_member_list
from peerdisco_sim.network.network import Conditions
from peerdisco_sim.run.arena import Arena
from peerdisco_sim.world.cluster import Cluster
from peerdisco_sim.world.node import SimNode
from peerdisco_sim.world.world import World

PORT = 8990
LOSS = Conditions(0.0005, 0.003, loss=0.01)
BOOT_S = 0.1
SETTLE_S = 5.0
VICTIMS_SHARE = 0.005
DETECTION_PERIODS_MAX = 40
_LENGTH_BYTES = 4

Views = dict[str, Membership]


def node_id(name: str) -> str:
    """Derive an ID in the format of real node IDs from a node's name."""
    return b32encode(hashlib.sha256(name.encode()).digest()[:20]).decode().lower()


class PlainCipher(PacketCipher):
    """A packet cipher that only prepends the sender's ID, without encrypting anything."""

    def __init__(self, me: str) -> None:
        super().__init__(KeyRing([bytes(KEY_BYTES)]), me, bytes(SALT_BYTES))

    def encrypt(self, payload: bytes) -> bytes:
        return self._me + payload

    def decrypt(self, packet: bytes) -> tuple[str, bytes] | None:
        return id_from_bytes(packet[:ID_BYTES]), packet[ID_BYTES:]


async def exchange(address: tuple[str, int], request: bytes, *, timeout: float) -> bytes:
    """Exchange member lists with another node over TCP (a push-pull), and return its list."""
    async with asyncio.timeout(timeout):
        reader, writer = await asyncio.open_connection(*address)
        with closing(writer):
            _write(writer, request)
            return await _read(reader)


async def member(sim: SimNode, rows: list[Row], views: Views) -> None:
    """Run a member that knows all others already."""
    me = node_id(sim.name)
    cipher = PlainCipher(me)
    datagrams = await Datagrams.open(me, cipher, "0.0.0.0", PORT, open_asyncio_port)  # noqa: S104 - simulated
    rng = sim.stream("gossip")
    membership = Membership(me, 1, (sim.ip, PORT), datagrams, exchange, GossipConfig(), rng)
    # Wait until all have started: their member tables are then allocated close together, which is
    # faster.
    await asyncio.sleep(BOOT_S)
    now = asyncio.get_running_loop().time()
    membership._core.merger.merge(MemberList(me, tuple(rows)), now)
    membership._core._queue.clear()  # all know it already
    views[sim.name] = membership

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            request = await _read(reader)
            # The caller is authenticated by TLS; here its id is in the roster.
            sender = decode_member_list(request).sender
            _write(writer, await membership.serve_exchange(sender, request))
            await writer.drain()
        except OSError, asyncio.IncompleteReadError:
            pass
        finally:
            writer.close()

    async with await asyncio.start_server(serve, sim.ip, PORT):
        await membership.run()


def _write(writer: asyncio.StreamWriter, data: bytes) -> None:
    writer.write(len(data).to_bytes(_LENGTH_BYTES, "big") + data)


async def _read(reader: asyncio.StreamReader) -> bytes:
    size = int.from_bytes(await reader.readexactly(_LENGTH_BYTES), "big")
    return await reader.readexactly(size)


def boot(arena: Arena) -> Views:
    """Start members that know each other, on a network that loses one packet in a hundred."""
    cluster = Cluster(arena.world, member)
    views = Views()
    arena.cluster = cluster
    rows: list[Row] = []
    for number in range(1, arena.schedule.nodes + 1):
        sim = cluster.start(f"n{number}", rows, views)
        rows.append(Row(node_id(sim.name), 1, 0, MemberState.ALIVE.value, sim.ip, PORT))
    arena.world.run_for(0.5)
    cluster.degrade(LOSS)
    arena.world.run_for(SETTLE_S)
    return views


def run(arena: Arena) -> int:
    """Run the scenario; return the number of views that were checked."""
    views = boot(arena)
    world, cluster, names = arena.world, arena.cluster, arena.cluster.names
    victims = world.stream("victims").sample(names, max(1, round(len(names) * VICTIMS_SHARE)))
    for victim in victims:
        cluster.cut_power(victim)
    gone = [node_id(victim) for victim in victims]
    living = [name for name in names if name not in victims]
    period = GossipConfig().probe_interval_s
    for _ in range(DETECTION_PERIODS_MAX):
        world.run_for(period)
        if world.failures or all(_knows(views[name], gone) for name in living):
            break
    for name in living:
        _judge(world, name, views[name], gone)
    return len(living)


def _knows(view: Membership, gone: list[str]) -> bool:
    members = [view.member(entry) for entry in gone]
    return all(entry is None or entry.state is MemberState.DEAD for entry in members)


def _judge(world: World, name: str, view: Membership, gone: list[str]) -> None:
    """Check that a node considers exactly the nodes in `gone` to be dead."""
    if world.failures:
        return
    for entry in view.members():
        if (entry.state is MemberState.DEAD) != (entry.id in gone):
            word = "a victim" if entry.id in gone else "a living member"
            world.fail("wrong view", f"{word} is {entry.state.name}", name)
            return
