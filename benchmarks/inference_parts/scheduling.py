"""Measures how well a parallel step fills the slots, and how much of it survives a failure."""

import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Any

import numpy as np
from common_parts.system import SystemFailed
from common_parts.trial import usually
from inference_parts import work

import peerdisco
from peerdisco.demo.nodes import daemons

SLOTS = usually(48, trial=2)
IDEAL_S = 60
SLEEP_S = 0.1
RESUMED_ROWS = 6000
RESUMED_SLEEP_S = 0.005
KILLED_AT = 0.8
FOLDERS = 100
FOLDER_FILES = 50
CHECKED_TEXTS = 2000
POLL_S = 0.02


class CallLog:
    """Counts the calls of all processes, as the bytes of a file."""

    def __init__(self, folder: Path) -> None:
        self._path = folder / "calls"
        self._path.touch()

    def add(self, count: int = 1) -> None:
        with self._path.open("ab") as file:
            file.write(bytes(count))

    def count(self) -> int:
        return self._path.stat().st_size

    def interrupt(
        self, query: Callable[[], Any], calls: float, stop: Callable[[], Any]
    ) -> Future[Any]:
        """Run a query, call `stop` once it has made so many calls, and wait for its end."""
        with ThreadPoolExecutor(1) as pool:
            result = pool.submit(query)
            while self.count() < calls and not result.done():
                time.sleep(POLL_S)
            stop()
        return result


def _check_numbers(rows: Any, count: int) -> None:
    if list(rows) != list(range(count)):
        raise SystemFailed("the query has returned wrong rows")


def measure_sleeping(folder: Path, options: Any) -> dict[str, float]:
    def wait(row: dict[str, int]) -> int:
        time.sleep(SLEEP_S)
        return row["id"]

    count = round(SLOTS * IDEAL_S / SLEEP_S * options.size)
    work.write_texts(folder / "texts.parquet", count)
    with daemons(folder / "nodes", 1, ("--slots", str(SLOTS))) as (node,):
        texts = peerdisco.read(folder / "texts.parquet", peer=node.http)
        began = time.monotonic()
        _check_numbers(texts.map(wait, parallel=True).collect(), count)
        return {"sleep_x_ideal": (time.monotonic() - began) / (count * SLEEP_S / SLOTS)}


def measure_resuming(folder: Path, options: Any) -> dict[str, float]:
    def wait(row: dict[str, int]) -> int:
        log.add()
        time.sleep(RESUMED_SLEEP_S)
        return row["id"]

    log = CallLog(folder)
    count = round(RESUMED_ROWS * options.size)
    work.write_texts(folder / "texts.parquet", count)
    with daemons(folder / "nodes", 1, ("--slots", "2")) as (node,):
        cluster = peerdisco.connect(node.http)
        query = peerdisco.read(folder / "texts.parquet", peer=node.http).map(wait, parallel=True)
        killed = log.interrupt(
            query.collect, KILLED_AT * count, lambda: cluster.kill(cluster.jobs().jobs[0].name)
        ).exception()
        if not isinstance(killed, peerdisco.JobError):
            raise SystemFailed(f"the query was not killed in time: {killed!r}")
        _check_numbers(query.collect(resume=killed.job), count)
    return {"repeated_share": log.count() / count - 1}


def measure_next_day(folder: Path, options: Any) -> dict[str, float]:
    def parse(rows: list[dict[str, bytes]]) -> list[int]:
        log.add(len(rows))
        return [int(row["content"]) for row in rows]

    def add_folder(day: int) -> None:
        (folder / f"in/{day:03}").mkdir(parents=True)
        for number in range(day * files, (day + 1) * files):
            (folder / f"in/{day:03}/{number:06}").write_text(str(number))

    log = CallLog(folder)
    files = max(1, round(FOLDER_FILES * options.size))
    new_day = FOLDERS // 2  # A folder in the middle shifts the numbers of the later tasks.
    for day in set(range(FOLDERS + 1)) - {new_day}:
        add_folder(day)
    with daemons(folder / "nodes", 1, ("--slots", "2")) as (node,):
        source = peerdisco.read(folder / "in", "files", peer=node.http)
        query = source.map_batches(parse, rows=work.BATCH_ROWS, format="rows", parallel=True)
        query.collect(cache=True)
        first_calls = log.count()
        add_folder(new_day)
        _check_numbers(query.collect(cache=True), (FOLDERS + 1) * files)
    return {"next_day_share": (log.count() - first_calls) / (FOLDERS * files)}


def measure_node_loss(folder: Path, options: Any) -> dict[str, float]:
    """Kill the node that has divided the rows halfway, and compare every vector bit for bit."""

    def embed(batch: dict[str, Any]) -> Any:
        log.add(len(batch["id"]))
        return model(batch)

    def kill_divider() -> None:
        cluster = peerdisco.connect(addresses)
        (task,) = cluster.tasks(cluster.jobs().jobs[0].name, 0).tasks
        next(node for node in nodes if node.name == task.node).kill()

    work.download_model()
    log = CallLog(folder)
    model = peerdisco.per_process(work.OnColumns, work.Embed, "id", "text")
    texts = work.write_texts(folder / "texts.parquet", round(CHECKED_TEXTS * options.size))
    with daemons(folder / "nodes", 3, ("--slots", "1")) as nodes:
        addresses = ",".join(node.http for node in nodes)
        source = peerdisco.read(folder / "texts.parquet", peer=addresses)
        query = source.map_batches(embed, rows=work.BATCH_ROWS, format="numpy", parallel=True)
        table = log.interrupt(query.to_arrow, len(texts) / 2, kill_divider).result()
    _check_numbers(table["key"].to_pylist(), len(texts))
    expected = np.concatenate(list(map(work.Embed(), work.list_batches(texts))))
    is_wrong = (np.stack(table["vector"].to_numpy()) != expected).any(axis=1)
    return {"wrong_vectors": int(is_wrong.sum()), "lost_share": log.count() / len(texts) - 1}
