"""The dataset workloads on Spark SQL with two processors, using the same broadcast hints."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from common_parts.clusters import PROCESSORS, spark_cluster
from common_parts.session import Work
from datasets_parts.data import TABLES, TIMED, cells
from datasets_parts.tpch_sql import STATEMENTS
from pyspark.sql import SparkSession

PARTITIONS = str(3 * PROCESSORS)
"""The number of shuffle partitions.

Spark's default is 200, but its guide advises 2 or 3 per processor.
"""


@contextmanager
def session(data: Path) -> Iterator[Mapping[str, Work]]:
    """Start this system, and yield its workloads by name for `common_parts.session`."""
    with TemporaryDirectory() as folder, spark_cluster() as context:
        settings = {"spark.sql.shuffle.partitions": PARTITIONS, "spark.sql.warehouse.dir": folder}
        spark = SparkSession(context, options=settings)
        for table in TABLES:
            spark.read.parquet(str(data / f"{table}.parquet")).createTempView(table)
        yield {
            name: lambda name=name: cells(spark.sql(STATEMENTS[name]).collect()) for name in TIMED
        }
