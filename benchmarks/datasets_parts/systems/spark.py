"""Spark SQL with two processors on this machine; its statements hint at the same broadcasts."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from common_parts.clusters import PROCESSORS, spark_cluster
from common_parts.session import Work
from datasets_parts.data import TABLES, TIMED, cells
from datasets_parts.statements import STATEMENTS
from pyspark.sql import SparkSession

PARTITIONS = str(3 * PROCESSORS)
"""Its guide advises two or three tasks for each processor; the default is 200."""


@contextmanager
def session(data: Path) -> Iterator[Mapping[str, Work]]:
    """The workloads of this system, for `common_parts.session`."""
    with TemporaryDirectory() as folder, spark_cluster() as context:
        settings = {"spark.sql.shuffle.partitions": PARTITIONS, "spark.sql.warehouse.dir": folder}
        spark = SparkSession(context, options=settings)
        for table in TABLES:
            spark.read.parquet(str(data / f"{table}.parquet")).createTempView(table)
        yield {
            name: lambda name=name: cells(spark.sql(STATEMENTS[name]).collect()) for name in TIMED
        }
