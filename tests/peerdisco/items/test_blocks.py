"""Blocks and batches without a cluster, on files in memory, as the simulator has them."""

import gc
import itertools
import random
import weakref
from collections import deque
from compression.zstd import ZstdError
from contextlib import suppress
from functools import partial

import pytest

from peerdisco.dataflow.record_stream import item_results
from peerdisco.dataflow.records import read_records
from peerdisco.dataflow.values.item_results import ItemError
from peerdisco.items import blocks, values
from peerdisco.items.blocks import BlockContent, BlockMaker
from peerdisco.spec.messages.task_messages import ItemBatch
from peerdisco.worker.items.loading import VALUES_MAX
from peerdisco.worker.service import Service
from tests.peerdisco.items.block_store import Store, mapped, results, run

pytestmark = pytest.mark.ci


def value(rng, shared, depth=0):
    makers = [rng.random, lambda: "x" * rng.choice([1, 20_000]), lambda: rng.choice(shared)]
    if depth < 3:
        inner = partial(value, rng, shared, depth + 1)
        makers += [lambda: [inner(), inner()], lambda: (inner(),), lambda: {"key": inner()}]
    return rng.choice(makers)()


@pytest.mark.parametrize("seed", range(3))
def test_any_range_of_items_comes_back_as_it_was(seed, monkeypatch):
    monkeypatch.setattr(blocks, "BLOCK_BYTES_MAX", 100_000)
    monkeypatch.setattr(blocks, "GROUP_ITEMS_MAX", 7)
    monkeypatch.setattr(values, "SEEN_BYTES_MAX", 500_000)
    rng = random.Random(seed)
    rows = [[number] for number in range(300)]
    large = [rng.randbytes(300_000), list(range(11_000)), {"rows": rows, "text": "y" * 20_000}]
    shared = [*large, large, rows[5], None]
    items = [(value(rng, shared), value(rng, shared)) for _ in range(60)]
    made, batch = mapped(lambda *arguments: arguments, iter(items))
    first = 0
    for block in made:
        skip = 0
        while skip < block.count:
            count = rng.randint(1, block.count - skip)
            _, file = batch(ItemBatch(first, count, skip, 1.0, block))
            assert list(read_records(file)) == list(enumerate(items))[first : first + count]
            first, skip = first + count, skip + count
    assert first == len(items)


@pytest.mark.quick
def test_a_batch_ends_with_the_item_that_uses_up_its_time():
    (block,), batch = mapped(abs, zip(range(100)), partial(next, itertools.count()))
    for slice_s, counts in ((0, [1]), (30, range(2, 31))):
        outcome, file = batch(ItemBatch(10, 90, 10, slice_s, block))
        assert outcome.records_in in counts
        assert item_results(file, trusted=False) == list(range(10, 10 + outcome.records_in))
        assert outcome.work_s >= slice_s


class Image(bytearray):
    __slots__ = ("__weakref__",)


def test_a_long_iterable_of_large_items_is_not_kept_and_fills_several_blocks(monkeypatch):
    monkeypatch.setattr(values, "SEEN_BYTES_MAX", 4 << 20)
    monkeypatch.setattr(blocks, "BLOCK_BLOB_BYTES_MAX", 8 << 20)
    made, alive = [], []

    def images():
        for number in range(30):
            item = [Image(), bytes([number]) * (1 << 20)]
            made.append(weakref.ref(item[0]))
            alive.append(sum(one() is not None for one in made))
            yield (item,)

    found, _ = mapped(len, images())
    assert max(alive) < 10
    assert max(len(block.values) for block in found) <= 9
    assert sum(block.count for block in found) == 30


def increased(row):
    row[0] += 1
    return int(row[0])


def counter():
    numbers = [0]
    return lambda: increased(numbers)


def test_equal_items_remain_distinct_objects():
    assert results(increased, [[0] * 20_000 for _ in range(4)]) == [1] * 4
    assert results(lambda count: count(), (counter() for _ in range(4))) == [1] * 4


def test_each_item_gets_its_own_copy_of_any_array():
    assert results(increased, [bytearray(2 << 20)] * 3) == [1] * 3
    np = pytest.importorskip("numpy")
    for array in (np.zeros(140_000, object), np.zeros(300_000)[::2]):
        assert results(increased, [array] * 3) == [1] * 3


@pytest.mark.parametrize("size", [20_000, 300_000, 2 << 20])
def test_an_array_inside_a_shared_value_keeps_its_identity_with_another_argument(size):
    array = bytearray(size)
    every = [array, *range(11_000)]
    assert results(lambda pair: pair[0][0] is pair[1], [(every, array)] * 4) == [True] * 4


@pytest.mark.quick
@pytest.mark.parametrize("size", [20_000, 2 << 20])
@pytest.mark.parametrize("padding", [0, 11_000])
def test_a_generator_may_change_and_restore_what_it_yields(size, padding):
    def steps():
        point = bytearray(size)
        item = [point, *range(padding)]
        yield [bytearray(size)]
        yield item
        for number in range(12):
            point[number] = 1
            yield item
            point[number] = 0
        point.clear()
        yield item

    def look(item):
        return len(item[0]), item[0].find(1)

    assert results(look, steps()) == list(map(look, steps()))


@pytest.mark.parametrize("changed", [range(5, 10), range(18, 20)])
def test_a_late_change_of_a_large_value_reaches_its_items(changed):
    def steps():
        point = bytearray(2 << 20)
        for number in range(20):
            point[0] = number in changed
            yield point

    assert results(lambda point: point[0], steps()) == [number in changed for number in range(20)]


def test_items_may_share_a_deep_structure():
    chain = None
    for number in range(150):
        chain = [chain, bytes([number]) * 400]
    assert results(lambda link: link, [chain] * 3) == [chain] * 3


def test_a_process_keeps_few_copies_of_a_large_value_shared_by_many_functions():
    table = deque([bytes(300_000), *range(11_000)], maxlen=12_345)

    def copies():
        return sum(type(one) is deque and one.maxlen == 12_345 for one in gc.get_objects())

    functions = [lambda number=number: (number, len(table)) for number in range(60)]
    assert results(lambda function: function(), [*functions, copies])[-1] < 2 * VALUES_MAX


@pytest.mark.quick
def test_reading_without_trust_runs_no_code_of_a_result(tmp_path):
    class Marking(Exception):
        def __reduce__(self):
            return open, (str(tmp_path / "mark"), "w")

    def give(how):
        if how == "raise":
            raise Marking
        return [Marking()]

    (block,), batch = mapped(give, zip(["raise", "return"]))
    _, file = batch(ItemBatch(0, 2, 0, 1.0, block))
    assert [type(one.exception) for one in item_results(file, trusted=False)] == [ItemError] * 2
    assert not list(tmp_path.iterdir())


def test_a_flipped_bit_in_a_block_never_changes_an_item():
    (block,) = BlockMaker(None, {}).of_items(len, [(bytes(range(200)),)])
    for position in range(len(block.data)):
        damaged = bytearray(block.data)
        damaged[position] ^= 1
        with suppress(ZstdError):
            assert BlockContent.of(block.data) == BlockContent.of(bytes(damaged))


def test_the_numbers_of_an_array_keep_their_types_and_are_pickled_together():
    np = pytest.importorskip("numpy")
    items = [*np.arange(3, dtype="u1"), *np.ones(3, "f4"), np.True_, np.timedelta64(3, "D")]
    (block,), run_batch = mapped(repr, zip(items))
    _, results = run_batch(ItemBatch(0, len(items), 0, 1.0, block))
    assert item_results(results, trusted=True) == [*map(repr, items)]
    assert [*blocks.BlockContent.of(block.data).entries(0, len(items))] == [*zip(items)]


@pytest.mark.quick
def test_a_flipped_bit_in_a_large_value_fails_the_task_and_not_the_item():
    store = Store()
    maker = BlockMaker(store, {})
    (block,) = maker.of_items(max, [(bytes(2 << 20),)])
    store["pack"] = maker.pack("job@1", [block])
    (url,) = block.values
    store[url] = store[url][:5000] + b"\1" + store[url][5001:]
    store["out/0"] = b""
    outcome, _ = run(Service(store), store, ItemBatch(0, 1, 0, 1.0, block))
    assert (outcome.error.kind, "is damaged" in outcome.error.message) == ("input", True)
