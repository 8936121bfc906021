"""Using a join token at a real peer port."""

import asyncio
import contextlib
import socket
import ssl
from typing import cast

import aiohttp
import pytest
from aiohttp import web
from aiohttp.typedefs import Handler

from peerdisco.errors import JoinFailed, JoinRefused
from peerdisco.host.tls import MutualTls
from peerdisco.node.joining.joining import is_for, join_routes, join_token, redeem_token
from peerdisco.node.peers import Peers
from peerdisco.security.secrets import ClusterSecret, node_id_of_private
from peerdisco.security.tokens import parse_token
from peerdisco_common.addresses import format_address

pytestmark = pytest.mark.ci

SECRET = ClusterSecret(bytes(range(32)))
KEY = bytes(32)
NOW = 1000.0


@contextlib.asynccontextmanager
async def cluster(secret=SECRET, split=lambda whole: whole):
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        port = int(probe.getsockname()[1])
    security = MutualTls(secret.raw, KEY)
    me = node_id_of_private(KEY)
    peers = Peers(me, security, lambda _: None, lambda *_: None, lambda _: None)
    routes = web.RouteTableDef()
    for route in cast("list[web.RouteDef]", list(join_routes(secret, lambda: NOW))):
        routes.route(route.method, route.path)(split(cast("Handler", route.handler)))
    async with peers.listening("127.0.0.1", port, routes):
        yield "127.0.0.1", port


def token_for(address, *, expires_at=NOW + 60):
    return join_token(SECRET, (address,), expires_at, bytes(8))


async def test_a_valid_token_yields_the_secret():
    async with cluster() as address:
        assert SECRET == await redeem_token(parse_token(token_for(address), "pd1"), lambda: NOW)


async def test_an_expired_token_is_refused_with_a_reason():
    async with cluster() as address:
        token = parse_token(token_for(address, expires_at=NOW - 60), "pd1")
        with pytest.raises(JoinRefused, match="expired 60 s ago") as caught:
            await redeem_token(token, lambda: NOW)
    assert "this machine's clock" not in str(caught.value)


@pytest.mark.quick
async def test_another_cluster_at_the_address_learns_nothing():
    async with cluster(ClusterSecret(bytes(32))) as address:
        with pytest.raises(JoinRefused, match=r"another cluster than the token .*not sent"):
            await redeem_token(parse_token(token_for(address), "pd1"), lambda: NOW)


@pytest.mark.quick
async def test_an_unresponsive_address_is_named_with_its_protocol():
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        address = ("127.0.0.1", int(probe.getsockname()[1]))
    with pytest.raises(
        JoinFailed, match=rf"127\.0\.0\.1:{address[1]}: no TCP connection .Connection refused"
    ):
        await redeem_token(parse_token(token_for(address), "pd1"), lambda: NOW)


async def test_the_next_address_of_a_token_is_tried():
    async with cluster() as address:
        token = join_token(SECRET, (("127.0.0.1", 1), address), NOW + 60, bytes(8))
        assert SECRET == await redeem_token(parse_token(token, "pd1"), lambda: NOW)


@pytest.mark.quick
async def test_a_refusal_includes_the_difference_of_the_clocks():
    async with cluster() as address:
        token = parse_token(token_for(address, expires_at=NOW - 60), "pd1")
        with pytest.raises(JoinRefused, match="clock is 2 h 5 min behind the other node's"):
            await redeem_token(token, lambda: NOW - 7500)


@pytest.mark.quick
async def test_a_node_with_a_wrong_clock_joins_with_a_warning(caplog):
    async with cluster() as address:
        token = parse_token(token_for(address), "pd1")
        assert SECRET == await redeem_token(token, lambda: NOW + 86400)
    assert "clock is 24 h 0 min ahead of the other node's" in caplog.text


async def test_an_impostor_at_the_first_address_does_not_prevent_joining():
    async with cluster(ClusterSecret(bytes(32))) as impostor, cluster() as address:
        token = join_token(SECRET, (impostor, address), NOW + 60, bytes(8))
        assert SECRET == await redeem_token(parse_token(token, "pd1"), lambda: NOW)


@pytest.mark.quick
@pytest.mark.parametrize("is_tls", [True, False])
async def test_a_client_port_is_not_taken_for_another_cluster(is_tls):
    context = MutualTls(SECRET.raw, KEY).browser_context(["127.0.0.1"]) if is_tls else None
    runner = web.AppRunner(web.Application())
    await runner.setup()
    try:
        await web.TCPSite(runner, "127.0.0.1", 0, ssl_context=context).start()
        with pytest.raises(JoinRefused, match=r"not the peer port.*--listen") as caught:
            await redeem_token(parse_token(token_for(runner.addresses[0]), "pd1"), lambda: NOW)
    finally:
        await runner.cleanup()
    assert "another cluster" not in str(caught.value)


@pytest.mark.quick
async def test_a_member_recognises_its_cluster_behind_a_token_of_an_earlier_secret():
    new = ClusterSecret(bytes(32))
    async with cluster(new) as address:
        assert new == await redeem_token(parse_token(token_for(address), "pd1"), lambda: NOW, new)


async def test_a_seed_that_is_only_slow_is_waited_for(monkeypatch):
    """It needs longer for each connection than a first try waits."""

    async def pipe(reader, writer):
        with contextlib.suppress(OSError), contextlib.closing(writer):
            while data := await reader.read(4096):
                writer.write(data)

    async def late(reader, writer):
        with contextlib.closing(writer), contextlib.suppress(OSError):
            await asyncio.sleep(0.25)
            theirs, ours = await asyncio.open_connection(*address)
            await asyncio.gather(pipe(reader, ours), pipe(theirs, writer))

    monkeypatch.setattr("peerdisco.node.joining.joining.TCP_TIMEOUT_S", 0.3)
    monkeypatch.setattr("peerdisco.join_retries.PROMPT_S", 0.02)
    async with cluster() as address, await asyncio.start_server(late, "127.0.0.1") as slow:
        token = parse_token(token_for(slow.sockets[0].getsockname()), "pd1")
        with socket.socket(type=socket.SOCK_DGRAM) as datagrams:
            datagrams.bind(slow.sockets[0].getsockname())
            assert SECRET == await redeem_token(token, lambda: NOW)
            monkeypatch.setattr("peerdisco.join_retries.SLOW_SEED_TIMEOUT_S", 0)
            with pytest.raises(JoinFailed, match=r"accepts connections, but .* overloaded"):
                await redeem_token(token, lambda: NOW)
        await asyncio.sleep(0.3)


def test_a_token_identifies_its_cluster():
    token = parse_token(token_for(("127.0.0.1", 1), expires_at=0), "pd1")
    assert is_for(token, SECRET)
    assert not is_for(token, ClusterSecret(bytes(32)))


async def test_a_grant_and_a_certificate_may_arrive_in_parts():
    """Regression: a partly received certificate was mistaken for an impostor's certificate."""

    async def in_parts(response, request):
        parts = web.StreamResponse(status=response.status)
        await parts.prepare(request)
        assert isinstance(response.body, bytes)
        for part in (response.body[:9], response.body[9:]):
            await parts.write(part)
            await asyncio.sleep(0.02)
        return parts

    def split(handler):
        async def answer(request):
            return await in_parts(cast("web.Response", await handler(request)), request)

        return answer

    async with cluster(split=split) as address:
        token = parse_token(token_for(address), "pd1")
        assert SECRET == await redeem_token(token, lambda: NOW)
        unchecked = ssl.create_default_context()
        unchecked.check_hostname, unchecked.verify_mode = False, ssl.CERT_NONE
        reader, writer = await asyncio.open_connection(*address, ssl=unchecked)
        grant = token.grant.encode()
        head = f"POST /join/redeem HTTP/1.1\r\nHost: x\r\nContent-Length: {len(grant)}\r\n\r\n"
        for part in (head.encode(), grant[:9], grant[9:]):
            writer.write(part)
            await writer.drain()
            await asyncio.sleep(0.02)
        assert b"HTTP/1.1 200 OK\r\n" == await reader.readline()
        writer.close()


async def test_an_endless_response_is_refused():
    async with cluster() as address, aiohttp.ClientSession() as session:
        url = f"https://{format_address(address)}/join/redeem"
        async with session.post(url, data=bytes(1 << 20), ssl=False) as response:
            assert 403 == response.status
