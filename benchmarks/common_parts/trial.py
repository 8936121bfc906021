"""Trial mode (`BENCH_TRIAL=1`), which shrinks a benchmark to check that it still runs.

The figures of a trial run are meaningless.
"""

from __future__ import annotations

import os

VARIABLE = "BENCH_TRIAL"


def usually(count: int, *, trial: int) -> int:
    """Return `count`, or `trial` in trial mode. Use this for sizes that no option controls."""
    return trial if os.environ.get(VARIABLE) else count
