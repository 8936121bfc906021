"""Times the table tasks on each system in turn, and checks that their results agree."""

import math
import os
import shutil
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import chdir
from pathlib import Path
from typing import Any, NamedTuple
from unittest.mock import patch

import duckdb
import pandas as pd
from common_parts.clusters import PROCESSORS, peerdisco_cluster
from common_parts.process_tree import CLOCK_TICKS, tree_cpu_s
from everyday_parts.tables import OUT, TASKS, Task, load_frame

import peerdisco

RIVALS = ("duckdb", "polars", "limit")


class Cost(NamedTuple):
    cpu_s: float
    wall_s: float


type Costs = dict[str, Cost]
"""The cost of one task, by system."""


def time_tasks(folder: Path, names: Sequence[str], daemons: int) -> Iterator[tuple[str, Costs]]:
    """Run each task once on new daemons, and once with each rival."""
    slots = str(PROCESSORS if daemons == 1 else 1)
    with (
        peerdisco_cluster("--slots", slots, count=daemons) as nodes,
        patch.dict(os.environ, PEERDISCO=nodes[0].http, XDG_CACHE_HOME=str(folder / "cache")),
        chdir(folder),
    ):
        load_frame.cache_clear()
        _warm_up()
        for name in names:
            yield name, _time_task(name, TASKS[name])


def _warm_up() -> None:
    """Import the libraries and start the workers, as a session's first query does."""
    Path("warm.csv").write_text("n\n1\n")
    peerdisco.read("warm.csv").group_by("n").count().to_pandas()


def _time_task(name: str, task: Task) -> Costs:
    # Each task is the first to use its files: no copy and no hash of them may remain.
    cluster = peerdisco.connect()
    cluster.purge_all([job.name for job in cluster.all_jobs()])
    shutil.rmtree("cache", ignore_errors=True)
    task.prepare()
    cost, result = _time(task.ours, lambda: tree_cpu_s(os.getpid()), 1 / CLOCK_TICKS)
    costs = {"ours": cost}
    summary = _summarize(task.fetch() if task.fetch else result)
    for rival in RIVALS:
        if (work := getattr(task, rival)) is not None:
            costs[rival], result = _time(work, time.process_time, 0)
            _check(name, rival, summary, _summarize(result))
    return costs


def _time(work: Callable[[], Any], clock: Callable[[], float], tick_s: float) -> tuple[Cost, Any]:
    shutil.rmtree(OUT, ignore_errors=True)
    OUT.mkdir()
    cpu_before = clock()
    began = time.perf_counter()
    result = work()
    wall_s = time.perf_counter() - began
    return Cost(max(tick_s, clock() - cpu_before), wall_s), result


def _summarize(result: Any) -> dict[str, float]:
    """Return the number of rows that a task has returned or written, and a total of each column."""
    with duckdb.connect() as database:
        written = next(OUT.iterdir(), None)
        if written is None:
            database.register("rows", result)
        elif written.suffix == ".xlsx":
            database.register("rows", pd.read_excel(written))
        else:
            pattern = f"{written}/*/*.parquet" if written.is_dir() else written
            database.execute(f"create view rows as from '{pattern}'")
        relation = database.sql("from rows")
        totals = ["count(*)"]
        for column in relation.columns:
            # Some systems write decimals to JSON as strings, and convert dates to timestamps.
            number = f'try_cast("{column}"::varchar as double)'
            text = f"""regexp_replace("{column}"::varchar, ' 00:00:00$', '')"""
            totals.append(f"sum(coalesce({number}, hash({text}) % 1000))")
        (row,) = relation.aggregate(", ".join(totals)).fetchall()
        return dict(zip(["", *relation.columns], row, strict=True))


def _check(name: str, rival: str, ours: dict[str, float], theirs: dict[str, float]) -> None:
    is_equal = ours.keys() == theirs.keys() and all(
        math.isclose(ours[column], theirs[column], rel_tol=1e-9) for column in ours
    )
    if not (is_equal and ours[""]):
        raise AssertionError(f"{name}: peerdisco returns {ours}, but {rival} returns {theirs}")
