"""Blocks and batches without a cluster, on files in memory, as the simulator has them."""

from __future__ import annotations

import io
import itertools
import random
import weakref
from functools import partial

import pytest

from peerdisco.dataflow.record_stream import item_results
from peerdisco.dataflow.records import read_records
from peerdisco.items import blocks, sharing
from peerdisco.items.blocks import BlockMaker
from peerdisco.messages import Assignment, Batch
from peerdisco.worker.messages import RunTask
from peerdisco.worker.service import Service


class Store(dict):
    """Blobs, and the files of a worker."""

    def __call__(self, parts):
        url = f"blob:b3-{len(self):064x}"
        self[url] = b"".join(parts)
        return url

    def open_read(self, path):
        return io.BytesIO(self[path])

    def open_write(self, path):
        file = io.BytesIO()
        file.close = lambda: self.update({path: file.getvalue()})
        return file


def run(service, store, batch):
    """The outcome of a batch, and the file of its results."""
    task = Assignment("job@1", "", 0, "map", 0, 1, 0, (), 0, True, wire=3, batch=batch)
    paths = {url: url for url in batch.block.urls}
    *_, completed = service.run(RunTask(task, "pack", (), "out", 1 << 20, blob_paths=paths))
    return completed.outcome, io.BytesIO(store.pop("out/0"))


def mapped(function, items, clock=lambda: 0.0):
    store = Store()
    maker = BlockMaker(store, {})
    made = maker.of_items(function, items)
    store["pack"] = maker.pack("job@1", made)
    return made, partial(run, Service(store, clock=clock), store)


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
    monkeypatch.setattr(sharing, "HELD_BYTES_MAX", 500_000)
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
            _, file = batch(Batch(first, count, skip, 1.0, block))
            assert list(read_records(file)) == list(enumerate(items))[first : first + count]
            first, skip = first + count, skip + count
    assert first == len(items)


def test_a_batch_ends_with_the_item_that_uses_up_its_time():
    (block,), batch = mapped(abs, zip(range(100)), partial(next, itertools.count()))
    for slice_s, counts in ((0, [1]), (30, range(2, 31))):
        outcome, file = batch(Batch(10, 90, 10, slice_s, block))
        assert outcome.records_in in counts
        assert item_results(file, trusted=False) == list(range(10, 10 + outcome.records_in))
        assert outcome.work_s >= slice_s


class Image(bytearray):
    __slots__ = ("__weakref__",)


def test_a_long_iterable_of_large_items_is_not_kept_and_fills_several_blocks(monkeypatch):
    monkeypatch.setattr(sharing, "HELD_BYTES_MAX", 4 << 20)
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
