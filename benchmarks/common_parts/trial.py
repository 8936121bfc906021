"""With `BENCH_TRIAL=1` a benchmark only shows that it still runs: its figures mean nothing."""

from __future__ import annotations

import os

VARIABLE = "BENCH_TRIAL"


def usually(count: int, *, trial: int) -> int:
    """A number that no option scales: of daemons, files, repetitions."""
    return trial if os.environ.get(VARIABLE) else count
