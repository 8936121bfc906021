"""Runs a GPU workload on one system: `python -m inference_parts.gpu_systems SYSTEM SOURCE TARGET`.

The source is a folder that is named `images` or `texts`. The timing is that of `systems.py`, and
includes importing the model's libraries.
"""

import os
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import numpy as np
import pyarrow as pa
from common_parts.clusters import ray_cluster
from inference_parts.gpu_work import BATCH_ROWS, DIMENSIONS, SIDE, Text, Vision, decode
from inference_parts.systems import timed
from pyarrow import parquet

CORES = len(os.sched_getaffinity(0))
MODELS = {"images": Vision, "texts": Text}


class RowGroups:
    """The decoded batches of a folder of images, as a dataset for PyTorch's `DataLoader`."""

    def __init__(self, source: Path) -> None:
        self._groups = [
            (path, group)
            for path in sorted(source.iterdir())
            for group in range(parquet.read_metadata(path).num_row_groups)
        ]

    def __len__(self) -> int:
        return len(self._groups)

    def __getitem__(self, index: int) -> dict[str, Any]:
        path, group = self._groups[index]
        table = parquet.ParquetFile(path).read_row_group(group, use_threads=False)
        return decode(table.to_pydict())


def as_column(vectors: Any) -> pa.Array:
    return pa.FixedSizeListArray.from_arrays(vectors.ravel(), DIMENSIONS)


def run_plain(source: Path, target: Path) -> None:
    with timed():
        if source.name == "images":
            from torch.utils.data import DataLoader

            loader = DataLoader(RowGroups(source), None, num_workers=CORES - 1, pin_memory=True)
            batches = iter(loader)  # The workers decode while the model loads.
        else:
            file = parquet.ParquetFile(source / "0.parquet")
            batches = (batch.to_pydict() for batch in file.iter_batches(BATCH_ROWS))
        results = list(map(MODELS[source.name](), batches))
        keys, vectors = (np.concatenate([one[name] for one in results]) for name in results[0])
        target.mkdir()
        table = pa.table({"key": keys, "vector": as_column(vectors)})
        parquet.write_table(table, target / "0.parquet")


def run_peerdisco(source: Path, target: Path) -> None:
    from peerdisco import per_process, read
    from peerdisco.demo.nodes import daemons

    options = {"rows": BATCH_ROWS, "format": "numpy", "parallel": True}
    with (
        TemporaryDirectory(prefix="peerdisco-bench-") as folder,
        daemons(Path(folder), 1, ("--slots", str(CORES))) as (node,),
        timed(),
    ):
        rows = read(source.as_uri(), peer=node.http)
        if source.name == "images":
            rows = rows.map_batches(decode, **options)
        rows.map_batches(per_process(MODELS[source.name]), gpus=1, **options).write(target.as_uri())


def run_daft(source: Path, target: Path) -> None:
    import daft

    vector = daft.DataType.fixed_size_list(daft.DataType.float32(), DIMENSIONS)
    image = daft.DataType.tensor(daft.DataType.uint8(), (SIDE, SIDE, 3))
    kind = source.name

    # Daft's own decoder resizes differently, so its vectors could not be checked.
    @daft.func.batch(return_dtype=image, batch_size=BATCH_ROWS)
    def decode_images(contents: Any) -> Any:
        return list(decode({"key": None, "content": contents.to_pylist()})["value"])

    @daft.cls(gpus=1, max_concurrency=1, use_process=True)
    class Model:
        def __init__(self) -> None:
            self.model = MODELS[kind]()

        @daft.method.batch(return_dtype=vector, batch_size=BATCH_ROWS)
        def apply(self, column: Any) -> Any:
            values = column.to_pylist()
            return as_column(self.model.embed(np.stack(values) if kind == "images" else values))

    with timed():
        rows = daft.read_parquet(str(source))
        values = decode_images(rows["content"]) if kind == "images" else rows["value"]
        rows.select("key", Model().apply(values).alias("vector")).write_parquet(str(target))


def run_ray(source: Path, target: Path) -> None:
    import ray.data

    with ray_cluster(processors=CORES), timed():
        rows = ray.data.read_parquet(str(source))
        if source.name == "images":
            rows = rows.map_batches(decode, batch_size=BATCH_ROWS)
        rows.map_batches(
            MODELS[source.name],
            batch_size=BATCH_ROWS,
            num_gpus=1,
            compute=ray.data.ActorPoolStrategy(size=1),
        ).write_parquet(str(target))


SYSTEMS = {"plain": run_plain, "peerdisco": run_peerdisco, "daft": run_daft, "ray": run_ray}

if __name__ == "__main__":
    SYSTEMS[sys.argv[1]](*map(Path, sys.argv[2:]))
