"""Connections under trouble: cuts, kills, power cuts, loss, pauses."""

import asyncio
import errno
from typing import Any

import pytest

from peerdisco_sim.network.network import Conditions
from peerdisco_sim.world.node import SimNode

pytestmark = pytest.mark.ci

PORT = 7000


class Pair:
    """A server that counts what it reads, and a client connected to it."""

    def __init__(self, world):
        self.world = world
        self.server = SimNode(world, "server")
        self.client = SimNode(world, "client")
        self.received = 0
        self.server_error: BaseException | None = None
        self.outcome: Any = None
        self.server.boot(self._serve)

    async def _serve(self):
        server = await asyncio.start_server(self._read, "0.0.0.0", PORT)
        await server.serve_forever()

    async def _read(self, reader, writer):
        try:
            while data := await reader.read(65536):
                self.received += len(data)
                writer.write(b"ok")
                await writer.drain()
        except OSError as error:
            self.server_error = error
        finally:
            writer.close()

    @property
    def error(self):
        """The errno with which the client's connection ended."""
        number: int = self.outcome[0]
        return number

    def connect(self, then):
        async def run():
            reader, writer = await asyncio.open_connection("server", PORT)
            try:
                self.outcome = await then(reader, writer)
            except OSError as error:
                self.outcome = (error.errno, round(self.world.now, 1))
            finally:
                writer.close()

        self.client.boot(run)


@pytest.fixture
def pair(world):
    pair = Pair(world)
    world.run_for(1)
    yield pair
    assert [] == world.failures


async def ask_for_ever(reader, writer):
    while True:
        writer.write(b"x" * 100)
        if not await reader.read(100):
            return "end"
        await asyncio.sleep(0.1)


async def only_read(reader, writer):
    return "end" if not await reader.read(100) else "data"


def test_connection_stalls_during_a_cut_and_resumes_after_it(world, pair):
    pair.connect(ask_for_ever)
    world.run_for(1)
    world.network.partition([pair.client], [pair.server])
    world.run_for(1)
    received = pair.received
    world.run_for(30)
    assert received == pair.received
    world.network.heal()
    world.run_for(30)
    assert pair.received > received
    assert pair.outcome is None


def test_a_sender_without_progress_gives_up_after_a_quarter_of_an_hour(world, pair):
    pair.connect(ask_for_ever)
    world.run_for(1)
    world.network.partition([pair.client], [pair.server])
    world.run_for(1100)
    number, when = pair.outcome
    assert errno.ETIMEDOUT == number
    assert 924 <= when <= 924 + 130


def test_with_only_the_way_back_cut_the_data_arrives_and_the_sender_times_out(world, pair):
    async def send_once(reader, writer):
        await asyncio.sleep(1)
        writer.write(b"x" * 1000)
        return await reader.read(100)

    pair.connect(send_once)
    world.run_for(0.5)
    world.network.cut([pair.server], [pair.client])
    world.run_for(2)
    assert 1000 == pair.received
    world.run_for(1100)
    assert errno.ETIMEDOUT == pair.error


def test_an_idle_connection_does_not_notice_a_cut(world, pair):
    pair.connect(only_read)
    world.run_for(1)
    world.network.partition([pair.client], [pair.server])
    world.run_for(500)
    assert pair.outcome is None
    world.network.heal()
    pair.server.kill()
    world.run_for(1)
    assert errno.ECONNRESET == pair.error


def test_killing_the_process_resets_its_connections_at_once(world, pair):
    pair.connect(only_read)
    world.run_for(1)
    pair.server.kill()
    world.run_for(0.1)
    assert errno.ECONNRESET == pair.error


def test_a_power_cut_is_silence_and_the_sender_times_out(world, pair):
    pair.connect(ask_for_ever)
    world.run_for(1)
    pair.server.cut_power()
    world.run_for(300)
    assert pair.outcome is None
    world.run_for(800)
    assert errno.ETIMEDOUT == pair.error


def test_rebooted_machine_resets_its_old_connections(world, pair):
    pair.connect(ask_for_ever)
    world.run_for(1)
    pair.server.cut_power()
    world.run_for(5)
    pair.server.boot(pair._serve)
    world.run_for(30)
    assert errno.ECONNRESET == pair.error


def test_a_reset_that_was_lost_comes_when_data_is_sent_again(world, pair):
    pair.connect(ask_for_ever)
    world.run_for(1)
    world.network.partition([pair.client], [pair.server])
    pair.server.kill()
    world.run_for(10)
    assert pair.outcome is None
    world.network.heal()
    world.run_for(20)
    assert errno.ECONNRESET == pair.error


def test_connecting_to_an_unresponsive_host_times_out_after_a_minute(world, pair):
    outcome: list[Any] = []

    async def connect():
        try:
            await asyncio.open_connection("server", PORT)
        except OSError as error:
            outcome.append((error.errno, world.now))

    pair.server.cut_power()
    pair.client.boot(connect)
    world.run_for(200)
    assert errno.ETIMEDOUT == outcome[0][0]
    assert 60 < outcome[0][1] < 70


def test_a_loopback_listener_cannot_be_reached_from_elsewhere(world):
    async def serve():
        server = await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.1", PORT)
        reader, writer = await asyncio.open_connection("localhost", PORT)
        assert b"" == await reader.read()
        writer.close()
        await server.serve_forever()

    async def connect():
        with pytest.raises(ConnectionRefusedError) as refused:
            await asyncio.open_connection("server", PORT)
        return refused.value.errno

    SimNode(world, "server").boot(serve)
    world.run_for(1)
    client = SimNode(world, "client").run(connect)
    assert errno.ECONNREFUSED == world.run_until_done(client, 10)


def test_loss_delays_and_bandwidth_limits(world, pair):
    async def send_much(reader, writer):
        began = world.now
        writer.write(bytes(10_000_000))
        writer.write_eof()
        while await reader.read(100):
            pass
        return world.now - began

    world.network.conditions = Conditions(bytes_per_s=1e6, loss=0.01)
    pair.connect(send_much)
    world.run_for(100)
    assert 10_000_000 == pair.received
    assert 10 < pair.outcome < 60


def test_a_reader_that_is_paused_stops_the_sender(world, pair):
    async def send_much(reader, writer):
        del reader
        writer.write(bytes(5_000_000))
        await writer.drain()
        return world.now

    pair.connect(send_much)
    pair.server.pause(20)
    world.run_for(30)
    assert pair.outcome > 20


def test_a_full_backlog_drops_connections_until_there_is_room(world):
    connected: list[float] = []

    async def serve():
        server = await asyncio.start_server(
            lambda _, writer: writer.close(), "0.0.0.0", PORT, backlog=3
        )
        await server.serve_forever()

    async def connect():
        _, writer = await asyncio.open_connection("server", PORT)
        connected.append(world.now)
        writer.close()

    server = SimNode(world, "server")
    server.boot(serve)
    world.run_for(1)
    server.pause(10)
    for number in range(6):
        SimNode(world, f"client{number}").boot(connect)
        world.run_for(0.1)
    world.run_for(5)
    assert 3 == len(connected)
    world.run_for(60)
    assert 6 == len(connected)
