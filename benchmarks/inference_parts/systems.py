"""Runs one workload on one system: `python -m inference_parts.systems SYSTEM SOURCE TARGET`.

The source is a Parquet file of texts or a folder of images. The timing begins when the system has
started, and includes loading the model and writing Parquet. It is printed as a JSON list.
"""

import json
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import contextmanager
from functools import cache, partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import numpy as np
import psutil
import pyarrow as pa
from common_parts.clusters import PROCESSORS, ray_cluster
from inference_parts.work import (
    BATCH_ROWS,
    DIMENSIONS,
    THUMBNAIL,
    Embed,
    OnColumns,
    Resize,
    list_batches,
)
from pyarrow import parquet

_load_model = cache(Embed)


@contextmanager
def timed() -> Iterator[None]:
    """Print a block's wall time, and the whole machine's CPU time, which misses no process."""

    def read_clocks() -> Any:
        used = psutil.cpu_times()
        return np.array([time.monotonic(), used.user + used.nice + used.system])

    before = read_clocks()
    yield
    print("\n" + json.dumps((read_clocks() - before).tolist()), flush=True)


def run_peerdisco(source: Path, target: Path, *, is_in_place: bool = False) -> None:
    from peerdisco.demo.nodes import daemons

    with (
        TemporaryDirectory(prefix="peerdisco-bench-") as folder,
        daemons(Path(folder), 1, ("--slots", str(PROCESSORS))) as (node,),
    ):
        run_query(source, target, node.http, is_in_place=is_in_place)


def run_query(source: Path, target: Path, peer: str, *, is_in_place: bool = False) -> None:
    import peerdisco

    read = peerdisco.read  # This imports the dataset package before the timing begins.
    with timed():
        if source.is_file():
            rows = read(source, peer=peer)
            model = peerdisco.per_process(OnColumns, Embed, "id", "text")
        else:
            files = sorted(map(Path.as_uri, source.glob("*/*.jpg"))) if is_in_place else source
            rows = read(files, "files", peer=peer)
            model = peerdisco.per_process(OnColumns, Resize, "name", "content")
        rows = rows.map_batches(model, rows=BATCH_ROWS, format="numpy", parallel=True)
        rows.write(target.as_uri())


def _embed_in_pool(texts: list[str]) -> Any:
    return _load_model()(texts)


def run_pool(source: Path, target: Path) -> None:
    with ProcessPoolExecutor(PROCESSORS) as pool, timed():
        table = parquet.read_table(source)
        batches = list_batches(table["text"].to_pylist())
        numbers = np.concatenate(list(pool.map(_embed_in_pool, batches))).ravel()
        vectors = pa.FixedSizeListArray.from_arrays(numbers, DIMENSIONS)
        target.mkdir()
        parquet.write_table(pa.table({"key": table["id"], "vector": vectors}), target / "0.parquet")


def run_daft(source: Path, target: Path) -> None:
    import daft

    is_text = source.is_file()
    width = DIMENSIONS if is_text else 3 * THUMBNAIL[0] * THUMBNAIL[1]
    number = daft.DataType.float32() if is_text else daft.DataType.uint8()
    vector = daft.DataType.fixed_size_list(number, width)

    @daft.cls(max_concurrency=PROCESSORS, use_process=True)
    class Model:
        def __init__(self) -> None:
            self.function = Embed() if is_text else Resize()

        @daft.method.batch(return_dtype=vector, batch_size=BATCH_ROWS)
        def apply(self, values: Any) -> Any:
            numbers = self.function(values.to_pylist()).ravel()
            return pa.FixedSizeListArray.from_arrays(numbers, width)

    with timed():
        if is_text:
            rows = daft.read_parquet(str(source))
            key, values = rows["id"], rows["text"]
        else:
            rows = daft.from_glob_path(f"{source}/*/*.jpg")
            key, values = rows["path"], rows["path"].download()
        rows = rows.select(key.alias("key"), Model().apply(values).alias("vector"))
        rows.write_parquet(str(target))


def run_ray(source: Path, target: Path) -> None:
    import ray.data

    with ray_cluster(), timed():
        if source.is_file():
            # One file would be too few blocks, and whole CPUs would leave none for reading.
            blocks = ray.data.read_parquet(str(source)).repartition(32).materialize()
            rows = blocks.map_batches(
                OnColumns,
                fn_constructor_args=(Embed, "id", "text"),
                batch_size=BATCH_ROWS,
                compute=ray.data.ActorPoolStrategy(size=PROCESSORS),
                num_cpus=0.5,
            )
        else:
            resize = OnColumns(Resize, "path", "bytes")
            files = ray.data.read_binary_files(str(source), include_paths=True)
            rows = files.map_batches(resize.__call__, batch_size=BATCH_ROWS)
        rows.write_parquet(str(target))


SYSTEMS = {
    "peerdisco": run_peerdisco,
    "in_place": partial(run_peerdisco, is_in_place=True),
    "embedded": partial(run_query, peer=":embedded:"),
    "pool": run_pool,
    "daft": run_daft,
    "ray": run_ray,
}

if __name__ == "__main__":
    SYSTEMS[sys.argv[1]](*map(Path, sys.argv[2:]))
