"""A reduce gets exactly its records, in the order of the maps, or names the maps to run again."""

import pytest
from msgspec.structs import replace

from peerdisco.messages import Input
from peerdisco.node.runner.shuffle import merging
from peerdisco.node.runner.shuffle.client import decode_summed
from peerdisco.node.runner.shuffle.messages import READ_METHOD, OutputSelection
from peerdisco.spec.messages.bundle_messages import Bundle, BundleContents, Bundled, Member
from peerdisco.spec.messages.task_messages import Finished, InputsLost
from peerdisco.spec.shuffle import merges
from peerdisco.worker.inputs import input_streams
from peerdisco_common.codec import encode
from tests.peerdisco.node.runner.conftest import (
    bytes_of,
    files_of,
    nothing,
)

MAPS, LABELS = 18, 20
STARTS = tuple(range(0, LABELS, 2))


def spread(text, params):
    import random

    number = int(text)
    for label in range(LABELS):
        if (number + label) % 7:
            yield label, (number, random.Random(f"{number} {label}").randbytes(params))


def swallow(records, params):
    try:
        yield from records
    except OSError:
        yield "swallowed", None


class Shuffle:
    """Maps that ran in turn on two nodes, and their reduces."""

    def __init__(self, world, nodes, size):
        self.world, self.nodes, self.size = world, nodes, size
        self.records = [record for number in range(MAPS) for record in spread(number, size)]
        self.made, self.asked = [], 0
        for node in nodes:
            node.find_bundle = self.find

    async def map(self):
        functions = {"map": spread, "reduce": swallow, "partition": lambda key, *_: key}
        self.pack = await self.world.pack(functions | {"params": self.size})
        for number in range(MAPS):
            task = self.world.assignment(
                self.pack, "map", [Input((f"raw://{number}",))], partitions=LABELS
            )
            self.made.append(await self.nodes[number % 2].runner.run(replace(task, indexed=True)))
        return self

    def members(self, node):
        return tuple(
            Member.of(number, number, made.outputs[0].url, made.digest)
            for number, made in enumerate(self.made)
            if self.nodes[number % 2].id == node
        )

    async def find(self, job, stage, bundle):
        self.asked += 1
        return BundleContents(self.members(bundle), STARTS) if self.members(bundle) else None

    async def reduce(self, first, *, is_listed=False):
        task = self.world.assignment(self.pack, "reduce", [], label=first, final=True)
        if is_listed:
            inputs = (
                Input((one.url,), one.label, one.size, number, digest=made.digest)
                for number, made in enumerate(self.made)
                for one in made.outputs
                if one.label in (first, first + 1)
            )
            return await self.nodes[0].runner.run(replace(task, inputs=tuple(inputs)))
        records = len(self.expected(first))
        bundles = encode([Bundle(node.id, node.id) for node in self.nodes])
        task = replace(task, bundled=Bundled(bundles, (first, first + 1), records))
        return await self.nodes[0].runner.run(task)

    def expected(self, first):
        return [record for record in self.records if record[0] in (first, first + 1)]

    def file(self, number, name):
        """The node and the path of a file of a map."""
        directory = self.made[number].outputs[0].url.split("/", 3)[3].rpartition("/")[0]
        return self.nodes[number % 2], f"{directory}/{name}"


@pytest.fixture
def shuffle(world):
    async def make(size=10, **settings):
        nodes = [await world.start(name, workers_warm=0, **settings) for name in ("a", "b")]
        return await Shuffle(world, nodes, size).map()

    return make


@pytest.mark.ci("moved-3000-5000-True")
@pytest.mark.parametrize(
    ("size", "buffer", "is_listed"),
    [(10, 1 << 30, False), (3000, 5000, True), (70_000, 1 << 30, False)],
)
async def test_each_reduce_gets_its_records_in_the_order_of_the_maps(
    world, shuffle, monkeypatch, size, buffer, is_listed, any_way
):
    monkeypatch.setattr(input_streams, "HELD_BYTES_MAX", 50_000)
    job = await shuffle(size, fetch_buffer_bytes=buffer)
    for first in STARTS:
        assert job.expected(first) == await world.results(
            await job.reduce(first, is_listed=is_listed)
        )
    assert job.asked == (0 if is_listed else 2)
    asks_once = {"streamed": buffer > size * MAPS * 2, "moved": size > 10, "movers die": False}
    if asks_once[any_way]:
        assert world.asked[READ_METHOD] == len(STARTS)


async def test_a_task_writes_two_files_however_many_outputs_it_has(shuffle):
    job = await shuffle()
    node, directory = job.file(0, "")
    assert ["data", "index"] == node.disk.files.list(directory)


@pytest.mark.parametrize("limits", [{}, {"MEMBERS_MAX": 8}, {"PASS_BYTES": 1900}])
async def test_tiny_outputs_are_read_from_a_merged_file(world, shuffle, monkeypatch, limits):
    for name, value in limits.items():
        monkeypatch.setattr(merging if hasattr(merging, name) else merges, name, value)
    job = await shuffle()
    await job.reduce(0)
    if not limits:
        for number in range(MAPS):
            DAMAGE["removed"](*job.file(number, "data"))
    for first in STARTS:
        assert job.expected(first) == await world.results(await job.reduce(first))


@pytest.mark.ci
@pytest.mark.parametrize("node", [0, 1])
@pytest.mark.parametrize("place", [0, -1])
async def test_a_damaged_merged_file_does_not_rerun_any_map_task(world, shuffle, node, place):
    job = await shuffle()
    await job.reduce(0)
    [path] = [path for path in files_of(job.nodes[node]) if "/merged/" in path]
    bytes_of(job.nodes[node], path)[place] ^= 1
    first = STARTS[place]
    outcome = await job.reduce(first)
    assert not isinstance(outcome, InputsLost)
    outcome = outcome if isinstance(outcome, Finished) else await job.reduce(first)
    assert job.expected(first) == await world.results(outcome)


def flip(node, path):
    bytes_of(node, path)[:] = bytes(byte ^ 1 for byte in bytes_of(node, path))


DAMAGE = {
    "emptied": lambda node, path: bytes_of(node, path).clear(),
    "removed": lambda node, path: node.disk.files.remove(path),
    "changed": flip,
}


@pytest.mark.quick("emptied-data-maps0-False", "emptied-data-maps1-False")
@pytest.mark.ci("emptied-data-maps1-True", "emptied-index-maps0-False", "emptied-index-maps0-True")
@pytest.mark.parametrize("is_listed", [False, True])
@pytest.mark.parametrize("maps", [(2, 4), (3, 5)])
@pytest.mark.parametrize("name", ["data", "index"])
@pytest.mark.parametrize("damage", DAMAGE)
async def test_all_damaged_maps_of_a_node_are_named_at_once(shuffle, damage, name, maps, is_listed):
    job = await shuffle()
    for number in maps:
        DAMAGE[damage](*job.file(number, name))
    assert InputsLost(maps) == await job.reduce(6, is_listed=is_listed)


@pytest.mark.quick
async def test_a_reduce_that_gets_too_few_records_fails(shuffle):
    job = await shuffle()
    job.made.pop()
    assert "records instead of" in (await job.reduce(0)).error.message


@pytest.mark.quick
async def test_a_download_continues_where_it_broke(world, shuffle):
    job = await shuffle(3000, fetch_buffer_bytes=20_000, fetch_tries=4)  # all cuts may hit one
    world.cuts = [5000, 3, 4000]
    assert job.expected(2) == await world.results(await job.reduce(2))
    assert [] == world.cuts


@pytest.mark.ci
async def test_a_node_that_does_not_respond_is_named_by_its_bundle(world, shuffle):
    job = await shuffle()
    await world.stop(job.nodes[1])
    assert InputsLost((), (), ("b",)) == await job.reduce(0)


async def test_a_node_sums_its_outputs_by_label(shuffle):
    job = await shuffle()
    sums = decode_summed(await job.nodes[0].runner.shuffle.sum("b", job.members("b"))).sums
    outputs = [one for made in job.made[1::2] for one in made.outputs]
    assert tuple(range(LABELS)) == sums.labels
    for label in sums.labels:
        some = [one for one in outputs if one.label == label]
        assert (sum(one.size for one in some), len(some)) == sums.between(label, label)


@pytest.mark.quick
async def test_diagnosing_a_missing_bundle_does_not_cache_it_as_empty(world, shuffle):
    job = await shuffle()
    job.nodes[1].find_bundle = nothing
    await job.nodes[0].runner.shuffle.diagnose(
        "b", OutputSelection((), "job@1", 1, "b", (0, 1)), None
    )
    job.nodes[1].find_bundle = job.find
    assert job.expected(0) == await world.results(await job.reduce(0))
