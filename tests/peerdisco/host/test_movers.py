"""Real and simulated movers between two nodes with mutual TLS on loopback, judged alike."""

import asyncio
import contextlib
import itertools
import os
import random
import signal
import socket
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import aiohttp
import psutil
import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer
from blake3 import blake3
from yarl import URL

from peerdisco.host.free_ports import free_ports
from peerdisco.host.hardware.meter import ProcessTree
from peerdisco.host.movers import connections, pool
from peerdisco.host.movers.messages import Source
from peerdisco.host.storage.disk import HostDisk
from peerdisco.host.tls import MutualTls
from peerdisco.machine import NoMovers
from peerdisco.node.peers import Peers
from peerdisco.node.runner import ExecutionConfig, http, paths
from peerdisco.node.runner.shuffle.merging import merge_outputs
from peerdisco.node.runner.spool import Spool
from peerdisco.security.secrets import node_id_of_private
from peerdisco.spec.messages.bundle_messages import Member
from peerdisco.spec.shuffle.moves import MoversConfig, check_served
from peerdisco.spec.shuffle.output_index import DATA, digest_of, encode_index
from peerdisco_dht.blobs.blob_store import file_path
from peerdisco_sim.world.movers import MoverFaults, SimMovers

MIB = 1 << 20
BLOB = file_path("b3-" + "a" * 64)
OUTPUTS = f"{paths.attempt_directory(paths.SEGMENTS, 'ä job/..@1', 1, 0)}/{DATA}"
MERGED = f"{paths.merged_directory('..', 1)}/7"
FILES = {path: random.Random(path).randbytes(3 * MIB + 5) for path in (BLOB, OUTPUTS, MERGED)}
CHUNKS = [(BLOB, at, MIB) for at in range(0, 3 * MIB, MIB)]
ENDLESS = CHUNKS * 10_000

both_kinds = pytest.mark.parametrize("real", [True, False], ids=["real", "simulated"])


class Node:
    def __init__(self, root, addresses, real, secret, config):
        key = os.urandom(32)
        self.id, self.root, self.pids = node_id_of_private(key), root, set()
        self.disk = HostDisk(root)
        for path, data in FILES.items():
            (root / path).parent.mkdir(parents=True)
            (root / path).write_bytes(data)
        self.addresses = addresses
        addresses[self.id] = "127.0.0.1", *free_ports("127.0.0.1", 1)
        movers = (
            partial(pool.HostMovers, root, self.pids, config=config)
            if real
            else partial(SimMovers, self.disk, MoverFaults(), config=config)
        )
        self.peers = Peers(
            self.id, MutualTls(secret, key), addresses.get, print, print, movers=movers
        )
        self.movers = self.peers.movers

    async def copy(self, source, ranges, hashes=()):
        """What the mover says that it has appended to a file, which is written before and after."""
        file = await self.disk.create("copy")
        await file.write([b"<"])
        size = sum([moved async for moved in self.movers.copy(source.id, ranges, file, hashes)])
        await file.write([b">"])
        await file.close()
        data = await self.disk.read("copy", 0, size + 2)
        assert data[:1] + data[-1:] == b"<>"
        return data[1:-1]


@pytest.fixture
async def start(tmp_path):
    addresses = {}
    async with asyncio.TaskGroup() as group:
        tasks = []

        async def serve(node, is_ready):
            with contextlib.closing(node.disk):
                async with node.peers.listening(*addresses[node.id], web.RouteTableDef()):
                    is_ready.set()
                    await asyncio.Event().wait()

        async def start(real=True, secret=bytes(32), **settings):
            config = MoversConfig(**{"timeout_s": 30.0} | settings)
            node = Node(tmp_path / str(len(tasks)), addresses, real, secret, config)
            node.task = group.create_task(serve(node, is_ready := asyncio.Event()))
            tasks.append(node.task)
            await is_ready.wait()
            return node

        yield start
        for task in tasks:
            task.cancel()


def contents(ranges):
    return [FILES[path][offset : offset + size] for path, offset, size in ranges]


def digests(ranges):
    return [blake3(data).digest() for data in contents(ranges)]


async def until(condition):
    async with asyncio.timeout(30):
        while not condition():  # noqa: ASYNC110 - processes send no event
            await asyncio.sleep(0.02)


@both_kinds
async def test_any_ranges_are_copied_and_hashed(start, real):
    here, there, draws = await start(real), await start(real), random.Random(1)
    for _ in range(12):
        sizes = draws.choices((0, 1, 999, MIB - 1, MIB, MIB + 1, 2 * MIB), k=draws.randrange(5))
        ranges = [(draws.choice(list(FILES)), draws.randrange(MIB), size) for size in sizes]
        hashes = draws.choice([(), digests(ranges), [one[:8] for one in digests(ranges)]])
        for source in (here, there):
            assert b"".join(contents(ranges)) == await here.copy(source, ranges, hashes)
        assert b"".join(digests(ranges)) == await here.movers.hash(ranges)


@both_kinds
async def test_nothing_of_a_damaged_chunk_is_written(start, real):
    here, there = await start(real), await start(real)
    damaged = bytearray(FILES[BLOB])
    damaged[2 * MIB - 1] ^= 1
    (there.root / BLOB).write_bytes(damaged)
    assert await here.copy(there, CHUNKS, digests(CHUNKS)) in (b"", FILES[BLOB][:MIB])
    assert await here.disk.size("copy") <= MIB + len("<>")
    assert FILES[MERGED][:9] == await here.copy(there, [(MERGED, 0, 9)])


@pytest.mark.ci
@both_kinds
async def test_a_mover_stops_at_a_file_that_is_missing_short_or_not_served(start, real):
    here, there = await start(real), await start(real)
    (there.root / "secret").write_text("secret")
    for one in ((BLOB + "b", 0, 1), (BLOB, 3 * MIB, 6), ("secret", 0, 6)):
        assert await here.copy(there, [one]) == b""
        assert await here.movers.hash([one]) == b""


@pytest.mark.ci
@pytest.mark.parametrize(
    "path",
    ["dht/blobs/../../secret", "dht/blobs/../x", "segments/../../data", f"/{BLOB}", "spool/j/pack"],
)
def test_only_blobs_and_outputs_are_served(path):
    with pytest.raises(PermissionError):
        check_served(path)


@pytest.mark.parametrize("fault", ["", "refused", "short", "changed", "other range", "gzip"])
async def test_a_download_is_correct_whatever_response_the_mover_receives(
    start, fault, monkeypatch
):
    monkeypatch.setattr(http, "MOVED_COPY_BYTES_MIN", MIB)
    node, data, asked = await start(), FILES[BLOB], []

    async def document(request):
        asked.append((request.raw_path, request.headers["Authorization"]))
        headers = {"ETag": '"1"', "Accept-Ranges": "bytes"}
        if "Range" not in request.headers:
            return web.Response(body=data, headers=headers)
        start, stop, _ = request.http_range.indices(len(data))
        headers["Content-Range"] = f"bytes {start}-{stop - 1}/{len(data)}"
        if not start and stop < MIB:
            return web.Response(status=206, body=data[:stop], headers=headers)
        headers |= {
            "changed": {"ETag": '"2"'},
            "other range": {"Content-Range": f"bytes 1-{stop}/{len(data)}"},
            "gzip": {"Content-Encoding": "gzip"},
        }.get(fault, {})
        body = {"": data[start:stop], "short": data[start:][: MIB + 9]}.get(fault, bytes(stop))
        return web.Response(status=403 if fault == "refused" else 206, body=body, headers=headers)

    async def redirect(request):
        raise web.HTTPFound(URL(f"http://me:pass@{request.host}/d?sig=%2F", encoded=True))

    app, spool = web.Application(), Spool(node.disk, "spool", 1 << 30)
    app.add_routes([web.get("/", redirect), web.get("/d", document)])
    async with TestServer(app) as server:
        url, config = str(server.make_url("/")), ExecutionConfig()
        async with spool.creating("whole") as whole, spool.creating("window") as window:
            await http.fetch_http(url, whole, config, movers=node.movers)
            opened = await http.open_http(url, window, config, "", len, node.movers)
            await window.move(opened.move, 7, 2 * MIB)
    assert data == await node.disk.read(whole.path)
    moved = {"": 2 * MIB, "short": MIB + 9}.get(fault, 0)
    assert data[7:][:moved] == await node.disk.read(window.path)
    assert asked == [("/d?sig=%2F", "Basic bWU6cGFzcw==")] * (5 if fault == "short" else 4)


@pytest.mark.ci
async def test_a_copy_goes_on_after_its_mover_although_the_first_response_was_dropped(
    start, monkeypatch
):
    monkeypatch.setattr(http, "MOVED_COPY_BYTES_MIN", MIB)
    node, data = await start(), FILES[BLOB]

    async def document(request):
        begin = request.http_range.start or 0
        response = web.StreamResponse(headers={"ETag": '"1"', "Accept-Ranges": "bytes"})
        response.content_length = len(data) - begin
        if "Range" in request.headers:
            response.set_status(206)
            response.headers["Content-Range"] = f"bytes {begin}-{len(data) - 1}/{len(data)}"
        await response.prepare(request)
        await response.write(data[begin:] if begin else data[: MIB + 9])
        response.force_close()
        return response

    app, spool = web.Application(), Spool(node.disk, "spool", 1 << 30)
    app.add_routes([web.get("/", document)])
    async with TestServer(app) as server, spool.creating("whole") as whole:
        url = str(server.make_url("/"))
        await http.fetch_http(url, whole, ExecutionConfig(), movers=node.movers)
    assert data == await node.disk.read(whole.path)


@pytest.mark.ci
async def test_a_mover_merges_outputs_exactly_as_the_daemon_does(start):
    node, members, indexes, draws = await start(), [], [], random.Random(1)
    for task in range(9):
        labels = sorted([*draws.sample(range(-5, 300), 100), 1 << 100])
        outputs = [draws.randbytes(draws.randrange(4000)) for _ in labels]
        offsets = itertools.accumulate(map(len, outputs), initial=0)
        entries = zip(labels, offsets, outputs, strict=False)
        index = encode_index(
            (label, at, len(one), 1, bytes(8), False) for label, at, one in entries
        )
        await node.disk.write(f"{task}/data", b"".join(outputs))
        await node.disk.write(f"{task}/index", index)
        members.append(Member(task, task, str(task), digest_of(index)))
        indexes.append(index)

    async def merged(movers):
        starts = [*range(-5, 300, 2), 1 << 99]
        file = await merge_outputs(node.disk, movers, "merged", members, indexes, starts)
        return file.places, await node.disk.read(file.path)

    places, data = await merged(NoMovers())
    assert (places, data) == await merged(node.movers)
    if sys.platform == "linux":
        (pid,) = node.pids
        assert psutil.Process(pid).io_counters().write_chars >= len(data)
    await node.disk.write("8/index", indexes[0])  # the daemon still has the right one in memory
    assert (places, data) == await merged(node.movers)


async def test_only_a_node_of_the_cluster_reaches_a_mover(start):
    there, stranger = await start(), await start(secret=bytes([1]) * 32)
    assert await stranger.copy(there, CHUNKS) == b""
    url = "https://{}:{}/mover".format(*there.addresses[there.id])
    async with aiohttp.ClientSession() as session, session.get(url, ssl=False) as response:
        assert response.status == 401
    assert not there.pids


async def test_another_node_at_the_address_is_not_read(start):
    here, there = await start(), await start()
    here.addresses[there.id] = here.addresses[here.id]
    assert await here.copy(there, CHUNKS) == b""


@pytest.mark.parametrize("fault", [signal.SIGKILL, signal.SIGSTOP])
@pytest.mark.parametrize("victim", [0, 1], ids=["reading", "serving"])
async def test_a_mover_that_dies_or_hangs_ends_its_transfer_and_is_replaced(
    start, fault, victim, monkeypatch
):
    monkeypatch.setattr(pool, "RESTART_S", 0.1)
    nodes = here, there = await start(timeout_s=3.0), await start(timeout_s=3.0)
    sizes = here.movers.copy(there.id, ENDLESS, None)
    await anext(sizes)
    (pid,) = nodes[victim].pids
    os.kill(pid, fault)
    assert sum([size async for size in sizes]) < len(ENDLESS) * MIB // 2
    await until(lambda: not psutil.pid_exists(pid))
    await asyncio.sleep(pool.RESTART_S + 0.2)
    assert FILES[BLOB][: 3 * MIB] == await here.copy(there, CHUNKS)


async def test_a_transfer_stuck_on_disk_io_times_out(start):
    node = await start(timeout_s=1.0)
    os.mkfifo(node.root / "stuck")
    assert await node.copy(node, [("stuck", 0, 1)]) == b""


@pytest.mark.ci
async def test_the_log_says_why_a_mover_cannot_start(start, caplog):
    node = await start()
    node.root.rename(node.root.with_name("elsewhere"))
    assert await node.movers.hash(CHUNKS) == b""
    await until(lambda: "mover_lost" in caplog.text)
    assert "No such file or directory" in caplog.text


async def test_movers_start_with_the_load_and_end_when_it_is_cancelled(start, monkeypatch):
    monkeypatch.setattr(pool, "allowed_cores", lambda: 6)
    node, counts = await start(timeout_s=6.0, idle_s=0.0), []
    async with contextlib.AsyncExitStack() as stack:
        for _ in range(7):
            sizes = node.movers.copy(node.id, ENDLESS, None, digests(CHUNKS) * 10_000)
            await anext(await stack.enter_async_context(contextlib.aclosing(sizes)))
            counts.append(len(node.pids))
        pids = list(node.pids)
    assert counts == [1, 1, 2, 2, 3, 3, 3]
    await until(lambda: not any(map(psutil.pid_exists, pids)))


async def test_mover_cpu_time_is_counted_apart_from_tasks_and_movers_end_with_the_node(start):
    node, tree = await start(), ProcessTree()
    tasks_before_s, _ = tree.measure()
    await node.movers.hash(CHUNKS * 100)
    (pid,) = node.pids
    tasks_s, _ = tree.measure(node.pids)
    assert tree.movers_cpu_s == pytest.approx(sum(psutil.Process(pid).cpu_times()[:2]), abs=0.03)
    assert tasks_s - tasks_before_s < tree.movers_cpu_s
    node.task.cancel()
    await until(lambda: not psutil.pid_exists(pid))


@pytest.mark.parametrize("ending", [signal.SIGCONT, signal.SIGKILL])
async def test_on_macos_a_sent_socket_stays_open_until_the_mover_has_it_or_dies(
    start, monkeypatch, ending
):
    monkeypatch.setattr(pool, "HOLDS_SENT_DESCRIPTORS", True)
    here, there = await start(processes_max=1), await start()
    assert b"".join(contents(CHUNKS)) == await here.copy(there, CHUNKS)

    def is_open_here():
        for name in os.listdir("/dev/fd"):
            with contextlib.suppress(OSError):
                if os.path.samestat(identity, os.fstat(int(name))):
                    return True
        return False

    (mover,) = here.pids
    os.kill(mover, signal.SIGSTOP)
    ours, theirs = socket.socketpair()
    with ours:
        with theirs:
            identity = os.fstat(theirs.fileno())
            here.movers.serve(there.id, theirs.fileno())
        await there.movers.hash(CHUNKS)
        assert is_open_here()
        os.kill(mover, ending)
        await until(lambda: not is_open_here())


@pytest.mark.ci
@pytest.mark.parametrize(("short_s", "opened"), [(60.0, connections.SHARED_MAX), (0.01, 12)])
def test_short_transfers_share_connections_and_long_ones_hold_up_no_other(
    monkeypatch, short_s, opened
):
    monkeypatch.setattr(connections, "SHORT_S", short_s)
    shared = connections.Connections(None, 30.0)
    monkeypatch.setattr(shared, "_is_open", lambda _: True)
    monkeypatch.setattr(shared, "_connect", lambda _: contextlib.nullcontext())
    all_in_use = threading.Barrier(opened, timeout=30)

    def transfer(_):
        with shared.borrow(Source("127.0.0.1", 1, "node")):
            all_in_use.wait()
            time.sleep(0.05)

    with ThreadPoolExecutor(12) as threads:
        list(threads.map(transfer, range(12)))
    assert len(shared._idle) == opened


@pytest.mark.ci
def test_a_long_queue_of_short_transfers_opens_no_further_connections(monkeypatch):
    monkeypatch.setattr(connections, "SHORT_S", 0.5)
    monkeypatch.setattr(connections, "TURN_S_MAX", 60.0)
    shared = connections.Connections(None, 120.0)
    monkeypatch.setattr(shared, "_is_open", lambda _: True)
    monkeypatch.setattr(shared, "_connect", lambda _: contextlib.nullcontext())

    def transfer(_):
        with shared.borrow(Source("127.0.0.1", 1, "node")):
            time.sleep(0.05)

    with ThreadPoolExecutor(96) as threads:
        list(threads.map(transfer, range(96)))
    assert len(shared._idle) <= 3 * connections.SHARED_MAX  # A busy machine can stall a few.
