"""Keys and values on their way from map to reduce, judged by a plain loop."""

import pickle
from collections import Counter
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from fractions import Fraction

from hypothesis import example
from hypothesis import strategies as st

from peerdisco.dataflow.sums import BOOL_WARNING
from peerdisco.functions import sum_combiner, sum_reduce
from tests.differential.entrances import entrances, partition_counts, split_sizes
from tests.differential.examples import differential
from tests.differential.functions import grouped, neighbours, unpickled
from tests.differential.texts import words

NOON = datetime(2026, 1, 1, 12, tzinfo=UTC)

# Few enough to meet, and many that are equal but not the same.
NUMBERS = [0, 0.0, -0.0, False, 1, 1.0, True, -1, -2, 0.5, 2**53, 2.0**53, 2**53 + 1, -(2**64)]
EXACT_NUMBERS = [Decimal(1), Decimal("1.0"), Decimal("0.5"), Fraction(1, 2)]
MOMENTS = [NOON, NOON.astimezone(timezone(timedelta(hours=2)))]
OTHERS = [*EXACT_NUMBERS, *MOMENTS, None, date(2026, 1, 1)]

numbers = st.sampled_from([*NUMBERS, 2**63])
strings = words(["a", "b", "é", "e\u0301", "😀", "\uffff", "\0", "\n", "\udce9"], 2)
binaries = st.sampled_from([b"", b"a", b"a\0", b"\xe9"])
atoms = st.one_of(numbers, strings, binaries, st.sampled_from(OTHERS))
ORDERED = [strings, numbers, st.integers(), binaries, st.tuples(strings, numbers)]
any_keys = st.recursive(
    atoms, lambda inner: st.tuples(inner, inner) | st.frozensets(inner, max_size=2), max_leaves=3
)
any_values = st.recursive(
    atoms | st.floats(),
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(strings, inner, max_size=2),
    max_leaves=3,
)
VALUES = [st.just(1), numbers, strings, any_keys, any_values]
repetitions = st.sampled_from([1, 1, 1, 2, 40, 2100])


@st.composite
def runs(draw, keys, values):
    """Keys, values and how often each is yielded; columns of one type have loops of their own."""
    run = st.tuples(draw(st.sampled_from(keys)), draw(st.sampled_from(values)), repetitions)
    return draw(st.lists(run, min_size=2, max_size=10))


def shuffle(site, some, entrance, size, **arguments):
    text = "".join(pickle.dumps(run).hex() + "\n" for run in some)
    files = [("runs", text.encode())]
    outcome = site.run(entrance, files, split_bytes=size, map=unpickled, **arguments)
    has_bool_sum = arguments.get("reduce") is sum_reduce and any(
        type(total) is bool for _, total in outcome.records
    )
    assert ("", [BOOL_WARNING] * has_bool_sum) == (outcome.refusal, outcome.warnings)
    return outcome.records


def exactly(value):
    """Equal only for values of the same types."""
    if isinstance(value, frozenset):
        return frozenset(map(exactly, value))
    return tuple(map(exactly, value)) if isinstance(value, tuple) else repr(value)


def counted(records):
    return Counter(map(exactly, records))


def expanded(some):
    return [(key, value) for key, value, times in some for _ in range(times)]


WAYS = {"entrance": entrances, "size": split_sizes, "partitions": partition_counts}


@differential(10, some=runs([*ORDERED, any_keys, any_keys], VALUES), **WAYS)
@example(some=[(None, 1, 2), (("a", None), 1, 2)], entrance="inline", size=1, partitions=2)
@example(some=[(key, key, 2) for key in NUMBERS + OTHERS], entrance="sent", size=300, partitions=7)
def test_equal_keys_meet_and_records_stay_as_they_were(site, some, entrance, size, partitions):
    results = shuffle(site, some, entrance, size, reduce=grouped, partitions=partitions)
    groups = [group for _, group in results]
    assert counted(expanded(some)) == counted(record for group in groups for record in group)
    assert len({key for key, _, _ in some}) == len(groups)


@differential(8, some=runs(ORDERED, VALUES), **WAYS)
def test_sorted_partitions_are_in_the_order_of_sorted(site, some, entrance, size, partitions):
    results = shuffle(
        site, some, entrance, size, reduce=neighbours, partitions=partitions, sort=True
    )
    parts = [part for _, part in results]
    assert counted(expanded(some)) == counted(record for part in parts for record in part)
    keys = [[key for key, _ in part] for part in parts]
    assert [sorted(part) for part in keys] == keys
    assert len({key for key, _, _ in some}) == sum(len(set(part)) for part in keys)


SUMMANDS = [
    st.just(1),
    st.sampled_from([1, -1, True, 2**62, 2**63 - 1, -(2**63), 2**70]),
    st.sampled_from([1, 0.5, -0.25, 3.0]),  # their sums are exact in any order
]


@differential(
    8,
    some=runs([*ORDERED, any_keys], SUMMANDS),
    combiner=st.sampled_from([sum_combiner, None]),
    **WAYS,
)
@example(
    some=[("a", True, 1), ("b", 1, 1)], combiner=None, entrance="inline", size=20, partitions=3
)
def test_sums_are_those_of_a_loop(site, some, combiner, entrance, size, partitions):
    sums = {}
    for key, value in expanded(some):
        sums[key] = sums[key] + value if key in sums else value
    results = shuffle(
        site, some, entrance, size, combiner=combiner, reduce=sum_reduce, partitions=partitions
    )
    assert len(sums) == len(results)
    # The sum of a single True is True in a loop, and 1 for `sum`: both count as right.
    assert {key: repr(+total) for key, total in sums.items()} == {
        key: repr(+total) for key, total in results
    }
