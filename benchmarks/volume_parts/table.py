"""A large group-by with about three rows per key, so that partial aggregation saves little."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
from common_parts.trial import usually
from pyarrow import parquet
from volume_parts.checks import Digest, batches, digest
from volume_parts.run import Figures, Run, ratio

FILES, FILE_ROWS, USERS = usually(30, trial=2), 6_000_000, 60_000_000


def measure(run: Run) -> Figures:
    """Return peerdisco's CPU time relative to polars alone, and to the best other cluster."""
    expected = write(run)

    def check(_: list[Any]) -> bool:
        return read(run.output) == expected

    with run.system() as system:
        run.measure("store table", system, "push")
        ours = run.measure("table", system, "table", check)["cpu_s"]
    polars = run.best_cpu_s("table", ["polars"], "table", check)
    peer = run.best_cpu_s("table", ["dask", "spark", "ray"], "table", check)
    return {"table_x_polars": ratio(ours, polars), "table_x_peer": ratio(ours, peer)}


def write(run: Run) -> Digest:
    """Write the input files, and return the digest of the correct result."""
    rng = np.random.default_rng(3)
    rows, users = run.scaled(FILE_ROWS), run.scaled(USERS)
    sums, maxima = np.zeros(users, np.int64), np.full(users, -1.0)
    for number in range(FILES):
        user, amount = rng.integers(0, users, rows), rng.integers(0, 1 << 30, rows)
        score = rng.random(rows)
        table = pa.table({"user": user, "amount": amount, "score": score})
        parquet.write_table(table, run.new_input(number, ".parquet"))
        np.add.at(sums, user, amount)
        np.maximum.at(maxima, user, score)
    present = np.flatnonzero(maxima >= 0)
    return digest(present, sums[present], maxima[present])


def read(folder: Path) -> Digest:
    total = Digest()
    for columns in batches(folder, "user", "amount_sum", "score_max"):
        total += digest(*(column.to_numpy() for column in columns))
    return total
