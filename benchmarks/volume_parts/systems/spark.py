"""The volume workloads on Spark: DataFrames for the group-by, and RDDs for the wide shuffle.

Spark chooses the group-by's partitions itself.
"""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from common_parts.clusters import PROCESSORS, spark_cluster
from common_parts.session import Work
from pyspark.sql import SparkSession, functions


@contextmanager
def session(data: Path) -> Iterator[Mapping[str, Work]]:
    """Start this system, and yield its workloads by name for `common_parts.session`."""

    def wide(tasks: str | int) -> list[int]:
        count = int(tasks)
        maps = context.parallelize(range(count), count)
        pairs = maps.flatMap(lambda _: ((key, 1) for key in range(count))).partitionBy(count, int)
        return pairs.mapPartitions(lambda records: [sum(value for _, value in records)]).collect()

    def table() -> None:
        groups = spark.read.parquet(str(data / "input")).groupBy("user")
        result = groups.agg(
            functions.sum("amount").alias("amount_sum"), functions.max("score").alias("score_max")
        )
        result.write.parquet(str(data / "output"), mode="overwrite")

    with spark_cluster() as context:
        spark = SparkSession(context)
        wide(PROCESSORS)  # starts its workers
        yield {"wide": wide, "table": table}
