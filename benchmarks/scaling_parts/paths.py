"""Compares the CPU time of a repeated query on a plain path with the same query on `file://`."""

import multiprocessing
import os
import time
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from statistics import median

from common_parts.clusters import peerdisco_cluster
from common_parts.process_tree import tree_cpu_s
from common_parts.ratios import in_turn
from common_parts.trial import usually

from peerdisco import from_items, read

WARM_UP_ROUNDS = 2
"""The first query uploads the file, and each node verifies its copy when it first reads it."""
PAUSE_S = 0.2
"""Nodes archive a job after the client has its result. That work counts too."""


def measure_paths(file: Path) -> dict[str, float]:
    """Return `path_x_url` and its parts, for a Parquet file of TPC-H's `lineitem`."""
    # An embedded node lasts as long as its process.
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        figures = pool.submit(_compare, file, ":embedded:", "embedded").result()
    with peerdisco_cluster() as nodes:
        figures |= _compare(file, nodes[0].http, "cluster")
    worse = max(figures["path_x_url_embedded"], figures["path_x_url_cluster"])
    return {"path_x_url": worse, **figures}


def _compare(file: Path, peer: str, name: str) -> dict[str, float]:
    """Measure this process and its descendants, which include the nodes and their workers."""
    costs: dict[str, list[float]] = {str(file): [], file.absolute().as_uri(): []}
    totals = set()
    # Starting the node and its workers is no cost of the path.
    from_items([{"n": 1}], peer=peer).agg(total="sum(n)").collect(single_task=False)
    time.sleep(PAUSE_S)
    for round_number in range(WARM_UP_ROUNDS + usually(7, trial=1)):
        for source in in_turn(list(costs), round_number):
            before = tree_cpu_s(os.getpid())
            [row] = read(source, peer=peer).agg(total="sum(l_quantity)").collect()
            time.sleep(PAUSE_S)
            costs[source].append(tree_cpu_s(os.getpid()) - before)
            totals.add(row["total"])
    assert len(totals) == 1, f"the queries disagree: {totals}"
    path_s, url_s = (median(seconds[WARM_UP_ROUNDS:]) for seconds in costs.values())
    return {
        f"path_x_url_{name}": round(path_s / url_s, 2),
        f"path_{name}_cpu_s": round(path_s, 2),
        f"url_{name}_cpu_s": round(url_s, 2),
        f"first_path_{name}_cpu_s": round(costs[str(file)][0], 2),
    }
