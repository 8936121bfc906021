"""The workloads of the scaling benchmark on Spark, with task times from its event log.

Spark plans for 48 cores, but runs two tasks at a time in one JVM. Its traces therefore contain no
process starts, broadcast traffic or waits for the network, which favours Spark.
"""

import json
import time
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import asdict
from functools import lru_cache, partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from common_parts.clusters import spark_cluster
from common_parts.session import Result, Work
from datasets_parts.data import count_and_flatten
from datasets_parts.suites import find_tables
from jobs_parts.systems.spark import build_works
from pyarrow import parquet
from pyspark.sql import SparkSession
from scaling_parts.long_results import summarize_integers
from scaling_parts.model import SLOTS, Stage, Trace

SETTINGS = {
    "spark.driver.memory": "8g",
    "spark.default.parallelism": str(SLOTS),
    "spark.sql.shuffle.partitions": str(2 * SLOTS),
    "spark.sql.adaptive.enabled": "true",
    "spark.eventLog.enabled": "true",
    "spark.eventLog.compress": "false",
    "spark.eventLog.rolling.enabled": "false",
}


@contextmanager
def session(data: Path) -> Iterator[Mapping[str, Work]]:
    """Start this system, and yield its workloads by name for `common_parts.session`."""
    real_s = 0.0
    has_python = False

    @lru_cache(1)
    def read_tables(folder: Path) -> None:
        for table in find_tables(folder):
            spark.read.parquet(str(table)).createOrReplaceTempView(table.stem)

    def read_new_events() -> list[dict[str, Any]]:
        context._jsc.sc().listenerBus().waitUntilEmpty()  # noqa: SLF001 - PySpark has no public way
        lines = (line for line in log if line.startswith('{"Event"') and line.endswith("\n"))
        return list(map(json.loads, lines))

    def record(work: Work, *, is_sql: bool = False) -> Result:
        nonlocal real_s, has_python
        read_new_events()
        began = time.perf_counter()
        result = work()
        real_s = time.perf_counter() - began
        has_python = not is_sql
        return result

    def query(file: str, _form: str) -> Result:
        path = data / file
        read_tables(path.parent)
        return record(lambda: count_and_flatten(spark.sql(path.read_text()).collect()), is_sql=True)

    def long_query(file: str, _form: str) -> Result:
        path = data / file
        read_tables(path.parent)
        target = f"{outputs}/result"
        record(lambda: spark.sql(path.read_text()).write.parquet(target, "overwrite"), is_sql=True)
        return summarize_integers(parquet.read_table(target))

    def trace() -> list[Any]:
        return [asdict(_build_trace(read_new_events(), real_s, has_python=has_python))]

    with (
        TemporaryDirectory() as events,
        TemporaryDirectory() as outputs,
        spark_cluster(SETTINGS | {"spark.eventLog.dir": events}) as context,
        next(Path(events).glob("local-*")).open() as log,
    ):
        spark = SparkSession(context, options={"spark.sql.warehouse.dir": outputs})
        jobs = build_works(context, data, Path(outputs), SLOTS)
        recorded = {name: partial(record, work) for name, work in jobs.items()}
        yield {**recorded, "query": query, "long_query": long_query, "trace": trace}


def _build_trace(events: Iterable[dict[str, Any]], real_s: float, *, has_python: bool) -> Trace:
    tasks = defaultdict(list)
    spans = []
    for event in events:
        if event["Event"] == "SparkListenerTaskEnd" and "Task Metrics" in event:
            tasks[event["Stage ID"]].append(event["Task Metrics"])
        elif event["Event"] == "SparkListenerStageCompleted":
            stage = event["Stage Info"]
            spans.append((stage["Submission Time"], stage["Completion Time"], stage["Stage ID"]))
    spans = sorted(span for span in spans if tasks[span[2]])
    stages = []
    busy_ms = busy_until = 0
    for began, ended, number in spans:
        busy_ms += max(0, ended - max(began, busy_until))
        busy_until = max(busy_until, ended)
        metrics = tasks[number]
        stage = Stage(
            [_measure_task(task, has_python=has_python) for task in metrics],
            [task["Shuffle Read Metrics"]["Local Bytes Read"] for task in metrics],
            sum(task["Shuffle Write Metrics"]["Shuffle Bytes Written"] for task in metrics),
            # Adaptive execution submits each stage as a separate job, which names no parents.
            [index for index in range(len(stages)) if spans[index][1] <= began],
        )
        stages.append(stage)
    return Trace(stages, real_s - busy_ms / 1000, real_s)


def _measure_task(metrics: dict[str, Any], *, has_python: bool) -> float:
    """Return a task's CPU time. The log omits Python's CPU time, so elapsed time replaces it."""
    if has_python:
        return float(metrics["Executor Run Time"] + metrics["Executor Deserialize Time"]) / 1e3
    return float(metrics["Executor CPU Time"] + metrics["Executor Deserialize CPU Time"]) / 1e9
