"""Context managers that start each benchmarked system as a cluster on this machine.

Each system's library is imported only when that system is started.
"""

import logging
import os
import sys
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING

from common_parts.trial import usually

if TYPE_CHECKING:
    from distributed import Client
    from pyspark import SparkContext

    from peerdisco.demo.nodes import DaemonProcess

PROCESSORS = 2
"""The number of processors that each competing system may use."""


@contextmanager
def peerdisco_cluster(*options: str, count: int = 3) -> Iterator[list[DaemonProcess]]:
    """Start `count` peerdisco daemons with the given command-line options, and yield them."""
    from peerdisco.demo.nodes import daemons

    with (
        TemporaryDirectory(prefix="peerdisco-bench-") as directory,
        daemons(Path(directory), usually(count, trial=1), options) as nodes,
    ):
        yield nodes


@contextmanager
def dask_cluster() -> Iterator[Client]:
    """Start a local Dask cluster with one worker process per processor, and yield its client."""
    from distributed import Client, LocalCluster

    with (
        TemporaryDirectory() as directory,
        LocalCluster(
            n_workers=PROCESSORS,
            threads_per_worker=1,
            host="127.0.0.1",
            dashboard_address=None,
            local_directory=directory,
            silence_logs=logging.ERROR,
        ) as cluster,
        Client(cluster) as client,
    ):
        yield client


@contextmanager
def ray_cluster(store_bytes: int | None = None, processors: int = PROCESSORS) -> Iterator[None]:
    """Start Ray on this machine. By default, Ray chooses the size of its object store."""
    import ray

    with TemporaryDirectory(prefix="", ignore_cleanup_errors=True) as directory:
        ray.init(
            num_cpus=processors,
            include_dashboard=False,
            object_store_memory=store_bytes,
            logging_level=logging.ERROR,
            log_to_driver=False,
            _node_ip_address="127.0.0.1",
            _temp_dir=directory,
        )
        try:
            # Ray starts its worker processes only when they first run a task.
            wait = ray.remote(lambda: time.sleep(0.5))
            ray.get([wait.remote() for _ in range(2 * processors)])
            yield
        finally:
            ray.shutdown()


@contextmanager
def ray_nodes(count: int, store_bytes: int) -> Iterator[None]:
    """Start `count` Ray nodes on this machine, each with one processor and its own object store."""
    import ray
    from ray.cluster_utils import Cluster

    node = {"num_cpus": 1, "object_store_memory": store_bytes, "node_ip_address": "127.0.0.1"}
    cluster = Cluster(initialize_head=True, head_node_args={**node, "include_dashboard": False})
    try:
        for _ in range(count - 1):
            cluster.add_node(**node)
        ray.init(
            cluster.address,
            logging_level=logging.ERROR,
            log_to_driver=False,
            _node_ip_address="127.0.0.1",
        )
        wait = ray.remote(lambda: time.sleep(0.5))
        ray.get([wait.remote() for _ in range(2 * count)])
        yield
    finally:
        ray.shutdown()
        cluster.shutdown()


@contextmanager
def spark_cluster(more_settings: Mapping[str, str] | None = None) -> Iterator[SparkContext]:
    """Start Spark in local mode, in a single JVM, and yield its context."""
    from pyspark import SparkConf, SparkContext

    os.environ["PYSPARK_PYTHON"] = sys.executable
    os.environ["SPARK_LOCAL_IP"] = "127.0.0.1"
    with TemporaryDirectory() as directory:
        settings = {
            "spark.driver.host": "127.0.0.1",
            "spark.driver.bindAddress": "127.0.0.1",
            "spark.driver.memory": "4g",
            "spark.local.dir": directory,
            "spark.ui.enabled": "false",
            "spark.ui.showConsoleProgress": "false",
            **(more_settings or {}),
        }
        configuration = SparkConf().setAll(list(settings.items()))
        context = SparkContext(f"local[{PROCESSORS}]", "bench", conf=configuration)
        context.setLogLevel("ERROR")
        try:
            yield context
        finally:
            context.stop()
