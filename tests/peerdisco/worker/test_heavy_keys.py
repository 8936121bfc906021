"""What a map reports of its most frequent keys, compared with a count of all."""

import random
from collections import Counter

import pytest

from peerdisco import Columns
from peerdisco.functions import sum_combiner, sum_reduce

RECORDS = 200_000


def heaviest(bench, records, **functions):
    functions = {"map": lambda line, params: records(), "reduce": sum_reduce, **functions}
    return dict(bench.map(functions, bench.text("one line\n"), partitions=4).heavy_keys)


def skewed():
    draws = random.Random(1)
    return [draws.choice([None, None, "the", number, -number]) for number in range(RECORDS)]


@pytest.mark.parametrize("has_equal_values", [True, False])
def test_sampled_key_counts_approximate_the_true_counts(bench, has_equal_values):
    keys = skewed()
    found = heaviest(bench, lambda: ((key, has_equal_values or n) for n, key in enumerate(keys)))
    truth = {repr(key): count for key, count in Counter(keys).most_common(2)}
    assert found == pytest.approx(truth, rel=0.2)


def test_sampling_sees_all_keys_of_a_periodic_sequence(bench):
    found = heaviest(bench, lambda: ((number % 4, 1) for number in range(3 * RECORDS)))
    assert found == pytest.approx(dict.fromkeys("0123", 3 * RECORDS / 4), rel=0.05)


def test_rare_keys_and_combined_ones_are_not_reported(bench):
    assert not heaviest(bench, lambda: ((number, 1) for number in range(RECORDS)))
    assert not heaviest(bench, lambda: [("the", 1)] * RECORDS, combiner=sum_combiner)


class Loud(str):
    __slots__ = ()

    def __repr__(self):
        return "\x1b[2J\n\ud800"


@pytest.mark.ci
@pytest.mark.parametrize("key", ["x" * 10_000, "\x1b[2J\n", ["a", "list"], ("y" * 99,) * 9, Loud()])
def test_any_key_is_named_by_a_short_printable_text(bench, key):
    (text,) = heaviest(bench, lambda: [(key, 1)] * 3000, partition=lambda key, count, params: 0)
    assert text.isprintable()
    assert len(text) < 110


@pytest.mark.parametrize("names", [["k"], ["k", "day"]])
def test_rows_of_tables_count_as_records(bench, names):
    pa = pytest.importorskip("pyarrow")
    keys = [key if key is None else str(key) for key in skewed()]
    table = pa.table({"k": keys, "day": [7] * RECORDS, "v": range(RECORDS)})
    found = heaviest(bench, lambda: (Columns(part, names) for part in table.to_batches(30_000)))
    common = Counter(keys).most_common(2)
    truth = {repr(key if len(names) == 1 else (key, 7)): count for key, count in common}
    assert found == pytest.approx(truth, rel=0.2)


def test_the_tables_that_a_stage_partitions_are_sampled(bench):
    table = pytest.importorskip("pyarrow").table({"k": [7] * RECORDS})

    def process(interface, state, label, lines):
        interface.partitioned_output(2).add(Columns(table, "k"))

    pack = bench.pack({"stages": {"step": {"process": process}}})
    found = bench.run(bench.request(pack, "step", [bench.text("one line\n")])).heavy_keys
    assert dict(found) == pytest.approx({"7": RECORDS}, rel=0.05)
