"""Runs a map's blocks against an in-memory blob store."""

import io
from functools import partial

from peerdisco.dataflow.record_stream import item_results
from peerdisco.items.blocks import BlockMaker
from peerdisco.spec.messages.task_messages import Assignment, ItemBatch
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


def results(function, items):
    """Those of a map, with one batch for each block."""
    made, batch = mapped(function, zip(items))
    files = [batch(ItemBatch(0, block.count, 0, 1.0, block))[1] for block in made]
    return [one for file in files for one in item_results(file, trusted=True)]
