"""Every kind of URL becomes a file that a worker can open, or a reason."""

import asyncio

import pytest
from aiohttp import web

from peerdisco.messages import Input
from peerdisco.node.runner import staging as module
from peerdisco.node.runner.config import ExecutionConfig
from peerdisco.node.runner.downloads import Downloads
from peerdisco.node.runner.spool import Spool, SpoolFull
from peerdisco.node.runner.staging import Stager, Unreadable
from peerdisco.worker.messages import InputKind, LocalInput
from tests.peerdisco.node.runner.conftest import (
    WatchedPeers,
    bytes_of,
)

pytestmark = pytest.mark.ci

SEGMENT = "segments/job@1/3.0/7"


class Staging:
    def __init__(self, world, node, rpc):
        self.world = world
        self.node = node
        config = ExecutionConfig()
        self._stager = Stager(node.id, node.disk, rpc, node.blobs, node.find_bundle, config)

    async def stage(self, *inputs, limit=1 << 20):
        task = self.world.assignment("b3-pack", "map", list(inputs))
        spool = Spool(self.node.disk, "spool/x/1.0", limit)
        return await self._stager.inputs(
            task.inputs,
            module.Staging(Downloads(spool, asyncio.ensure_future, ExecutionConfig()), None),
        )

    async def one(self, *urls):
        [staged] = await self.stage(Input(urls))
        return staged

    def read(self, local):
        return bytes_of(self.node, local.path)


@pytest.fixture
async def staging(world, machine):
    rpc = WatchedPeers(world, "one", machine)  # on the node's own, its runner serves segments
    async with rpc.listening("127.0.0.1", 0, web.RouteTableDef()):
        yield Staging(world, await world.start("one", machine), rpc)


@pytest.fixture
async def web_server():
    async def serve(request):
        if request.path == "/silent":
            await (response := web.StreamResponse()).prepare(request)
            await response.write(b"begin")
            await asyncio.Event().wait()
        status = {"/text": 200, "/busy": 503}.get(request.path, 404)
        return web.Response(text="from the web\n" * 1000, status=status)

    runner = web.ServerRunner(web.Server(serve))
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 80).start()
    yield "http://127.0.0.1"
    await runner.cleanup()


async def test_a_blob_on_this_disk_is_read_in_place(staging):
    blobs = staging.node.blobs
    blob = (await blobs.put_bytes(b"text")).id
    local = await staging.one(f"blob:{blob}")
    assert (await blobs.local_path(blob), InputKind.LINES) == (local.path, local.kind)
    assert (b"text", 0) == (staging.read(local), staging.world.asked["dht/blob/get"])


async def test_a_blob_elsewhere_is_copied(staging):
    local = await staging.one(f"blob:{await staging.world.add(b'text' * 100)}")
    assert staging.read(local) == b"text" * 100


async def test_a_segment_of_this_node_is_read_in_place(staging):
    await staging.node.disk.write(SEGMENT, b"records")
    local = await staging.one(f"segment://one/{SEGMENT}")
    assert (SEGMENT, InputKind.RECORDS) == (local.path, local.kind)


async def test_a_segment_elsewhere_is_copied(staging):
    other = await staging.world.start("other", workers_warm=0)
    await other.disk.write(SEGMENT, b"records")
    assert staging.read(await staging.one(f"segment://other/{SEGMENT}")) == b"records"


async def test_raw_text_is_decoded_and_needs_no_file(staging):
    local = await staging.one("raw://two%20words%0A")
    assert (InputKind.TEXT, "two words\n", "") == (local.kind, local.text, local.path)


async def test_a_web_document_is_copied(staging, web_server):
    local = await staging.one(f"{web_server}/text")
    assert staging.read(local) == b"from the web\n" * 1000
    assert local.size == 13_000


async def test_failing_servers_are_named_with_their_reasons(staging, web_server):
    urls = (f"{web_server}/none", f"{web_server}/silent", "http://127.0.0.1:1/refused")
    unreadable = await staging.one(*urls)
    assert isinstance(unreadable, Unreadable)
    missing, silent, refused = unreadable.reasons
    assert "returned 404 Not Found" in missing
    assert "sent nothing for" in silent
    assert "127.0.0.1:1" in refused
    assert str(unreadable).startswith(f"cannot read {' or '.join(urls)}: ")


async def test_only_a_permanent_http_error_counts_as_a_missing_input(staging, web_server):
    assert (await staging.one(f"{web_server}/none")).is_gone
    assert (await staging.one("http:///nowhere")).is_gone
    assert not (await staging.one(f"{web_server}/busy")).is_gone
    assert not (await staging.one(f"{web_server}/none", "http://127.0.0.1:1/refused")).is_gone


async def test_replicas_are_tried_in_turn_starting_with_the_local_one(staging):
    await staging.node.disk.write(SEGMENT, b"ours")
    local = await staging.one(f"segment://gone/{SEGMENT}", f"segment://one/{SEGMENT}")
    assert (SEGMENT, 0) == (local.path, staging.world.asked["segments/read"])
    local = await staging.one("file:///maybe", "blob:b3-absent", "raw://text")
    assert local.text == "text"


async def test_inputs_keep_their_order_however_many_there_are(staging):
    inputs = [Input((f"raw://{number}",)) for number in range(50)]
    inputs[7] = Input(("blob:b3-absent",), producer=7)
    inputs[9] = Input(())
    staged = await staging.stage(*inputs)
    assert [str(number) for number in range(50) if number not in (7, 9)] == [
        local.text for local in staged if isinstance(local, LocalInput)
    ]
    assert isinstance(staged[7], Unreadable)
    assert staged[9].reasons == ("it has no replica",)


async def test_the_spool_of_an_attempt_is_bounded(staging):
    blobs = [await staging.world.add(bytes([number]) * 600) for number in range(3)]
    with pytest.raises(SpoolFull):
        await staging.stage(*(Input((f"blob:{blob}",)) for blob in blobs), limit=1500)


async def test_a_task_may_read_whatever_the_disk_has_room_for(staging):
    """With a lower limit, a large reduce would fail on one node after another."""
    Spool(staging.node.disk, "spool/x/1.0", ExecutionConfig().spool_bytes_max).reserve(1 << 40)
