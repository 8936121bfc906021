"""The everyday workloads that read or copy files: small texts, logs, shell pipes and images."""

import gzip
import io
import itertools
import random
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from common_parts.trial import usually
from everyday_parts.program_workloads import COMMAND, FORK, Workload, count_keys, shell, sort_lines

import peerdisco

FILES = usually(200, trial=4)
LOG_LINES = usually(10_000, trial=100)
IMAGES = usually(200, trial=4)
COMMANDS = usually(20, trial=2)
"""The sizes of the small input. The medium input is ten times as large."""
FILE_LINES = 50
UNGROUPED_FILES_MAX = 200
"""The jobs with a task for each file read only this many files."""
BATCH_IMAGES = 32


def create(scale: int) -> Iterator[Workload]:
    """Write the inputs into the working directory, and yield the workloads in their order."""
    yield from _create_jobs(FILES * scale)
    yield from _create_transfers(FILES * scale)
    yield from _create_logs(LOG_LINES * scale)
    numbers = f"seq {COMMANDS * scale}"
    yield Workload(
        "shell_map",
        "xargs",
        partial(shell, f"{numbers} | xargs -P2 -n1 sh -c '/bin/echo $0'"),
        partial(shell, f"{numbers} | {COMMAND} map /bin/echo"),
        sort_lines,
    )
    yield _create_images(IMAGES * scale)


def _make_log(seed: str, lines: int) -> str:
    """Return the lines of a sensor's log. Each seed has other contents, which no node has yet."""
    draw = random.Random(seed).randrange
    return "".join(f"{draw(10**5)} s{draw(800)} {draw(40)}\n" for _ in range(lines))


def _write_files(folder: str, count: int) -> list[Path]:
    paths = [Path(folder, f"day{number // 400}", f"{number:05}.log") for number in range(count)]
    for path in paths:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(_make_log(str(path), FILE_LINES))
    return paths


def _emit_sensor(line: str, _: object) -> Iterator[tuple[str, int]]:
    yield line.split()[1], 1


def _count_in_loop(paths: Iterable[Path]) -> dict[str, int]:
    def read_pairs() -> Iterator[tuple[str, int]]:
        for path in paths:
            with gzip.open(path, "rt") if path.suffix == ".gz" else path.open() as file:
                for line in file:
                    yield from _emit_sensor(line, None)

    return dict(count_keys(read_pairs(), None))


def _count_in_job(inputs: Sequence[Any], **options: Any) -> dict[str, int]:
    job = peerdisco.Job().run(
        input=inputs, map=_emit_sensor, reduce=count_keys, partitions=4, **options
    )
    return dict(peerdisco.result_iterator(job.wait()))


def _create_jobs(count: int) -> Iterator[Workload]:
    for name, is_grouped, is_shared in (
        ("files_job", True, False),
        ("files_job_shared", True, True),
        ("files_ungrouped", False, False),
        ("files_ungrouped_shared", False, True),
    ):
        paths = _write_files(name, count if is_grouped else min(count // 4, UNGROUPED_FILES_MAX))
        inputs = [path.resolve().as_uri() if is_shared else str(path) for path in paths]
        job = partial(_count_in_job, inputs, group_files=is_grouped)
        yield Workload(name, "a loop", partial(_count_in_loop, paths), job)


def _read_contents(source: str) -> Counter[bytes]:
    """Return the contents of the files in a `tag://` URL, a folder, or the blobs of a backup."""
    if source.startswith("tag://"):
        return Counter(file.read() for file in peerdisco.DDFS().pull(source))
    return Counter(path.read_bytes() for path in Path(source).rglob("*") if path.is_file())


def _create_transfers(count: int) -> Iterator[Workload]:
    paths = _write_files("stored", count)
    copies = (f"copy{number}" for number in itertools.count())

    def copy() -> str:
        shell(f"cp -r stored {(target := next(copies))}")
        return target

    def transfer(name: str, arguments: str, target: str) -> Workload:
        def run() -> str:
            shell(f"{COMMAND} {arguments}")
            return target

        return Workload(name, "cp -r", copy, run, _read_contents)

    yield transfer("files_push", "ddfs push --recursive logs stored", "tag://logs")
    yield transfer("files_pull", "ddfs pull logs pulled", "pulled")
    cat = partial(shell, f"{COMMAND} ddfs cat logs")
    yield Workload("files_cat", "cat", partial(shell, "cat stored/*/*"), cat, sort_lines)
    job = partial(_count_in_job, ["tag://logs"], group_files=True)
    yield Workload("files_job_tag", "a loop", partial(_count_in_loop, paths), job)
    yield transfer("files_backup", "backup ./saved logs", "saved/blobs")
    yield transfer("files_backup_again", "backup ./saved logs", "saved/blobs")
    yield transfer("files_restore", "restore ./saved --prefix old:", "tag://old:logs")


def _create_logs(lines: int) -> Iterator[Workload]:
    paths = [Path(f"{number}.log.gz").resolve() for number in range(4)]
    for path in paths:
        path.write_bytes(gzip.compress(_make_log(path.name, lines).encode(), 1))
    job = partial(_count_in_job, [path.as_uri() for path in paths])
    yield Workload("gzip_job", "a loop", partial(_count_in_loop, paths), job)
    Path("long.log").write_text(_make_log("long", 6 * lines))
    cut = 'cut -d" " -f2'
    for name, pipe, options in (
        ("stream", f"{cut} | LC_ALL=C sort | uniq -c", f"--map '{cut}' --reduce 'uniq -c'"),
        ("stream_map", "grep s1", "--map 'grep s1'"),
    ):
        stream = partial(shell, f"{COMMAND} job stream {options} long.log")
        yield Workload(name, "a pipe", partial(shell, f"<long.log {pipe}"), stream, sort_lines)


def _shrink(batch: Any) -> dict[str, Any]:
    import numpy as np
    from PIL import Image

    images = (Image.open(io.BytesIO(data)).resize((12, 12)) for data in batch["content"])
    return {"pixels": np.stack([np.asarray(image).ravel() for image in images])}


def _shrink_files(paths: Sequence[Path]) -> Any:
    return _shrink({"content": [path.read_bytes() for path in paths]})["pixels"]


def _create_images(count: int) -> Workload:
    import numpy as np
    import pyarrow as pa
    from PIL import Image
    from pyarrow import parquet

    Path("images").mkdir()
    paths = [Path("images", f"{number:05}.jpg") for number in range(count)]
    for number, path in enumerate(paths):
        noise = np.random.default_rng(number).integers(0, 256, (12, 12, 3), np.uint8)
        Image.fromarray(noise).resize((120, 120)).save(path)

    def in_pool() -> str:
        batches = [paths[start : start + BATCH_IMAGES] for start in range(0, count, BATCH_IMAGES)]
        with FORK.Pool(2) as pool:
            pixels = np.concatenate(pool.map(_shrink_files, batches))
        column = pa.FixedSizeListArray.from_arrays(pixels.ravel(), pixels.shape[1])
        parquet.write_table(pa.table({"pixels": column}), "pool.parquet")
        return "pool.parquet"

    def in_dataset() -> str:
        files = peerdisco.read(paths, "files")
        rows = files.map_batches(_shrink, rows=BATCH_IMAGES, format="numpy", parallel=True)
        rows.write(Path("shrunk").resolve().as_uri())
        return "shrunk"

    def read_pixels(path: str) -> list[Any]:
        return sorted(parquet.read_table(path)["pixels"].to_pylist())

    return Workload("images", "a pool", in_pool, in_dataset, read_pixels)
