"""How many examples a property gets, and which.

A property usually gets a few examples, which the Hypothesis profile selects. With FUZZ_MINUTES=N,
the properties share about N minutes and draw new examples; FUZZ_SEED repeats such a run.
"""

import os
import random
import time
from collections import Counter
from functools import wraps
from inspect import signature
from itertools import count

from hypothesis import HealthCheck, Phase, given, seed, settings

MINUTES = float(os.environ.get("FUZZ_MINUTES") or 0)
SEED = int(os.environ.get("FUZZ_SEED") or random.randrange(1 << 32))
ROUND_EXAMPLES = 25
"""Examples between two looks at the clock; the first of each round is the simplest one."""

examples_run = Counter()
"""By property."""
selected = []
"""The tests of this run that share the time."""


def differential(examples, **strategies):
    """Like `hypothesis.given`; `examples` is their number in a usual run.

    `@hypothesis.example` goes below it.
    """

    def decorate(test):
        def run(fixtures, number, round_seed=None):
            @wraps(test)
            def counted(**arguments):
                examples_run[test.__name__] += 1
                test(**arguments)

            chosen = settings(
                max_examples=number,
                derandomize=round_seed is None and settings.default.derandomize,
                database=None,
                phases=[Phase.explicit, Phase.generate],  # shrinking would run jobs for minutes
                report_multiple_bugs=False,
                suppress_health_check=list(HealthCheck),
            )
            runnable = chosen(given(**strategies)(counted))
            (runnable if round_seed is None else seed(round_seed)(runnable))(**fixtures)

        def timed(**fixtures):
            if not MINUTES:
                run(fixtures, examples)
                return
            end = time.monotonic() + 60 * MINUTES / len(selected)
            for number in count():
                run(fixtures, ROUND_EXAMPLES, f"{SEED} {number} {fixtures.get('entrance')}")
                if time.monotonic() >= end:
                    return

        parameters = signature(test).parameters
        timed.__signature__ = signature(test).replace(
            parameters=[one for name, one in parameters.items() if name not in strategies]
        )
        timed.__name__, timed.__doc__, timed.is_differential = test.__name__, test.__doc__, True
        return timed

    return decorate
