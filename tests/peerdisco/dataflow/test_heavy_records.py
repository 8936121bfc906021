"""The memory that `sorted` takes for a reduce's records, of which one is very frequent."""

import tracemalloc
from collections import Counter

from peerdisco.dataflow.ordering import gathered_records
from peerdisco.dataflow.record_stream import Batch

MAPS, HEAVY, OTHERS = 10, 100_000, 500


def test_each_repetition_takes_one_pointer_also_beyond_the_memory_limit():
    batches, truth = [], Counter()
    for task in range(MAPS):
        keys = [f"{number:03} {task}" for number in range(OTHERS)] + ["250"]
        batches.append(Batch(keys, [1] * len(keys), [1] * OTHERS + [HEAVY]))
        truth.update({(key, 1): 1 for key in keys} | {("250", 1): HEAVY})
    tracemalloc.start()
    try:
        records = sorted(gathered_records(batches, 200_000))
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert Counter(records) == truth
    assert peak < 10 * MAPS * HEAVY
