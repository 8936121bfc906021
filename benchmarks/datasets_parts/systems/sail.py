"""The dataset workloads on Sail, without join hints.

Sail runs in `local-cluster` mode, which has stages and shuffles but uses threads as workers.
"""

import os
import re
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from common_parts.session import Work
from datasets_parts.data import cells
from datasets_parts.suites import find_tables, read_saved_queries
from datasets_parts.tpch_sql import STATEMENTS
from pysail.spark import SparkConnectServer
from pyspark.sql import SparkSession

HINT = re.compile(r"/\*\+.*?\*/")


@contextmanager
def session(data: Path, mode: str = "local-cluster") -> Iterator[Mapping[str, Work]]:
    """Start this system, and yield its workloads by name for `common_parts.session`."""

    def answer(statement: str) -> list[Any]:
        return cells(spark.sql(HINT.sub("", statement)).collect())

    os.environ["SAIL_MODE"] = mode
    os.environ.setdefault("RUST_LOG", "error")
    with ExitStack() as stack:
        server = SparkConnectServer(ip="127.0.0.1")
        server.start(background=True)
        stack.callback(server.stop)
        spark = SparkSession.builder.remote(
            f"sc://127.0.0.1:{server.listening_address[1]}"
        ).create()
        stack.callback(spark.stop)
        for path in find_tables(data):
            spark.read.parquet(str(path)).createTempView(path.stem)
        statements = STATEMENTS | read_saved_queries(data)
        yield {name: partial(answer, text) for name, text in statements.items()}
