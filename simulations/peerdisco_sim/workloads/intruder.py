"""A workload in which a simulated host outside the cluster sends noise, forgeries and replays.

None of this may have any effect. The host never appears as a member (M7), no node logs an error
(N1), responds with status 500 or reveals anything, and all other requests succeed. The intruder
records genuine datagrams, and replays them unchanged, truncated or with flipped bits.
"""

import asyncio
from collections.abc import Mapping
from contextlib import suppress

import aiohttp

from peerdisco.config import NodeConfig
from peerdisco.errors import PeerdiscoError
from peerdisco.node.joining.identity import save_secret
from peerdisco.node.node import run_node
from peerdisco.security.names import ANY_NODE
from peerdisco.security.secrets import ClusterSecret
from peerdisco.worker.service import Service
from peerdisco_sim.network.addresses import Address
from peerdisco_sim.network.transport_security import PlaintextSecurity
from peerdisco_sim.run.daemon import HTTP_PORT, PEER_PORT
from peerdisco_sim.run.schedule import Value
from peerdisco_sim.streams import Stream
from peerdisco_sim.workloads.work import Work
from peerdisco_sim.world.machine import sim_machine
from peerdisco_sim.world.node import SimNode

RECORDED_MAX = 300
FOREIGN = ClusterSecret(b"\xff" * 32)
METHODS = ("gossip/exchange", "dht/register/accept", "job/join", "job/kill", "layout/get", "none")
DATAGRAM_BYTES_MAX = 1500


class IntruderWork(Work):
    """Sends invalid traffic to all simulated nodes, from a host without the cluster's secret."""

    defaults: Mapping[str, Value] = {"pause_s": 0.4, "datagrams": 20}

    def __init__(self, name: str, params: Mapping[str, Value]) -> None:
        super().__init__(name, params)
        self._recorded: list[bytes] = []

    async def work(self) -> None:
        """Attack all nodes until the fault phase ends."""
        arena = self.arena
        assert arena.world.network.tap is None
        arena.world.network.tap = self._record
        SimNode(arena.world, "stranger").boot(self._foreign_node)
        transport, _ = await asyncio.get_running_loop().create_datagram_endpoint(
            asyncio.DatagramProtocol,
            local_addr=("0.0.0.0", 0),  # noqa: S104 - simulated
        )
        draws = self.draws()
        async with aiohttp.ClientSession(cookie_jar=aiohttp.DummyCookieJar()) as session:
            while not self.stopping:
                for _ in range(self.number("datagrams")):
                    ip = arena.cluster.node(draws.choice(arena.cluster.names)).ip
                    transport.sendto(self._datagram(draws), (ip, PEER_PORT))
                await self._call(session, draws)
                await self._talk(draws)
                self.operations += 1
                await self.pause(draws, self.seconds("pause_s"))
        transport.close()

    def _record(self, _source: Address, _target: Address, data: bytes) -> bytes:
        if not data:  # an empty datagram has nothing to truncate or flip
            return data
        if len(self._recorded) < RECORDED_MAX:
            self._recorded.append(data)
        else:
            self._recorded[len(data) * 7919 % RECORDED_MAX] = data
        return data

    def _datagram(self, draws: Stream) -> bytes:
        dice = draws.random()
        if dice < 0.3 or not self._recorded:
            return draws.randbytes(draws.choice((0, 1, 37, 200, DATAGRAM_BYTES_MAX)))
        data = draws.choice(self._recorded)
        if dice < 0.6:
            return data
        if dice < 0.8:
            return data[: draws.randrange(len(data) + 1)]
        place = draws.randrange(len(data))
        return data[:place] + bytes((data[place] ^ 1 << draws.randrange(8),)) + data[place + 1 :]

    async def _call(self, session: aiohttp.ClientSession, draws: Stream) -> None:
        """Call a peer method without valid credentials, and check that the call is refused."""
        name = draws.choice(self.arena.cluster.names)
        url = f"http://{self.arena.cluster.node(name).ip}:{PEER_PORT}/call/{draws.choice(METHODS)}"
        proof = PlaintextSecurity(FOREIGN.raw, b"i" * 32).request_headers(ANY_NODE)
        headers = draws.choice(({}, proof, {"X-Peerdisco-Node": "a" * 32}))
        timeout = aiohttp.ClientTimeout(total=2.0)
        with suppress(OSError, aiohttp.ClientError):
            async with session.post(
                url, data=draws.randbytes(draws.randrange(200)), headers=headers, timeout=timeout
            ) as response:
                if response.status < 400 or response.status >= 500:
                    self.wrong("M7 intruder not refused", f"{url}: {response.status}", name)

    async def _talk(self, draws: Stream) -> None:
        """Send random bytes to a TCP port, or half a request."""
        ip = self.arena.cluster.node(draws.choice(self.arena.cluster.names)).ip
        words = draws.choice((b"", b"GET / HT", draws.randbytes(100), b"POST /x HTTP/1.1\r\n\r\n"))
        with suppress(OSError):
            async with asyncio.timeout(2.0):
                _, writer = await asyncio.open_connection(ip, draws.choice((PEER_PORT, HTTP_PORT)))
                writer.write(words)
                await writer.drain()
                writer.close()

    async def _foreign_node(self) -> None:
        """Run a node of another cluster that is wrongly configured to join this cluster."""
        machine = self.arena.world.current
        assert machine is not None
        foreign = sim_machine(machine, Service)
        await save_secret(foreign.disk, FOREIGN)
        names = self.arena.cluster.names
        config = NodeConfig(
            name="stranger",
            advertise=(machine.ip, PEER_PORT),
            peer_port=PEER_PORT,
            http_port=HTTP_PORT,
            seeds=tuple((self.arena.cluster.node(name).ip, PEER_PORT) for name in names),
            local=True,
        )
        try:
            await run_node(foreign, config, lambda _: self.wrong("M7 intruder joined", "it is in"))
        except PeerdiscoError:
            return
