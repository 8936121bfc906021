"""Generates jobs with `sort="total"`, whose concatenated results must be sorted.

If a map ran again with different key ranges, its keys would be out of order.
"""

from collections import Counter

from peerdisco.messages import AUTO_LABELS_MIN
from peerdisco.spec.job_options import TOTAL
from peerdisco_sim.streams import Stream
from peerdisco_sim.workloads.programs import SampleProgram, keyed, same


def total_order(draws: Stream) -> SampleProgram:
    """Generate a total-order sort of random, skewed or presorted keys.

    Some jobs have more inputs than are sampled.
    """
    inputs, longest = draws.choice(((1, 150), (5, 150), (5, 150), (5, 0), (70, 4)))
    sizes = [draws.randint(0, longest) for _ in range(inputs)]
    heavy = draws.choice((0.0, 0.6))
    keys = [250 if draws.random() < heavy else draws.randrange(500) for _ in range(sum(sizes))]
    if draws.random() < 0.3:
        keys.sort()
    pairs = [(f"k{key:05d}", str(serial)) for serial, key in enumerate(keys)]
    lines = map(" ".join, pairs)
    texts = tuple("\n".join(next(lines) for _ in range(size)) for size in sizes)
    functions = {"map": keyed, "sort": TOTAL} | draws.choice(({}, {"reduce": same}))
    partitions = draws.choice((2, 4, 20, AUTO_LABELS_MIN))
    return SampleProgram(
        functions,
        texts,
        partitions,
        truth=Counter(pairs),
        ordered=True,
        is_total=True,
        auto_partitions=partitions == AUTO_LABELS_MIN,
    )
