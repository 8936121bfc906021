"""A large group-by with about three rows per key, so that partial aggregation saves little."""

from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
from common_parts.trial import usually
from pyarrow import parquet
from volume_parts.checks import Digest, digest, read_batches
from volume_parts.run import Figures, Run, divide

FILES = usually(30, trial=2)
FILE_ROWS = 6_000_000
USERS = 60_000_000


def measure(run: Run) -> Figures:
    """Run the group-by, and compare peerdisco's CPU time with that of other systems.

    The result has two ratios: to polars alone, and to the best of Dask, Spark and Ray.
    """
    expected = write(run)

    def check(_: list[Any]) -> bool:
        return read(run.output) == expected

    with run.system() as system:
        run.measure("store table", system, "push")
        ours = run.measure("table", system, "table", check)["cpu_s"]
    polars = run.best_cpu_s("table", ["polars"], "table", check)
    peer = run.best_cpu_s("table", ["dask", "spark", "ray"], "table", check)
    return {"table_x_polars": divide(ours, polars), "table_x_peer": divide(ours, peer)}


def write(run: Run) -> Digest:
    """Write the input files, and return the digest of the correct result."""
    rng = np.random.default_rng(3)
    rows = run.scaled(FILE_ROWS)
    users = run.scaled(USERS)
    sums = np.zeros(users, np.int64)
    maxima = np.full(users, -1.0)
    for number in range(FILES):
        user = rng.integers(0, users, rows)
        amount = rng.integers(0, 1 << 30, rows)
        score = rng.random(rows)
        table = pa.table({"user": user, "amount": amount, "score": score})
        parquet.write_table(table, run.new_input(number, ".parquet"))
        np.add.at(sums, user, amount)
        np.maximum.at(maxima, user, score)
    present = np.flatnonzero(maxima >= 0)
    return digest(present, sums[present], maxima[present])


def read(folder: Path) -> Digest:
    total = Digest()
    for columns in read_batches(folder, "user", "amount_sum", "score_max"):
        total += digest(*(column.to_numpy() for column in columns))
    return total
