"""Trial mode (`BENCH_TRIAL=1`), which shrinks a benchmark to check that it still runs.

The figures of a trial run are meaningless.
"""

import os

VARIABLE = "BENCH_TRIAL"


def usually(count: int, *, trial: int) -> int:
    """Return `count` in a normal run, or the value of `trial` in a shortened trial run.

    Use this for sizes that no command-line option controls.
    """
    return trial if os.environ.get(VARIABLE) else count
