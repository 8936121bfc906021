"""How `tasks_min` and `divides` cut a stage's labels into tasks."""

from collections import Counter

import pytest
from hypothesis import given
from hypothesis import strategies as st

from peerdisco.node.coordination.state.partitions import (
    SHARES_MAX,
    TASK_RECORDS,
    compute_inflation,
    plan_label_ranges,
)
from peerdisco.spec.messages.bundle_messages import Sums
from peerdisco.spec.messages.stage_messages import Grouping, StageSpec
from peerdisco.spec.shuffle.sides import PARTITION_LABELS, Divisible, Share, Side, find_first_label

pytestmark = pytest.mark.ci


def cut(records, **fields):
    sums = Sums.of({label: (1, count) for label, count in enumerate(records)})
    return list(plan_label_ranges(sums, 1000, StageSpec("s", Grouping.GROUP_LABEL, **fields)))


@given(st.lists(st.sampled_from([0, 1, 7, 1000, TASK_RECORDS]), max_size=40), st.integers(0, 50))
def test_label_ranges_cover_each_label_once_and_enough_ranges_are_non_empty(records, least):
    ranges = [range(first, last + 1) for first, last, _ in cut(records, tasks_min=least)]
    assert list(range(len(records))) == [label for one in ranges for label in one]
    filled = sum(any(records[label] for label in one) for one in ranges)
    assert filled >= min(least, sum(map(bool, records)))


def test_a_large_label_leaves_the_others_evenly_cut():
    ranges = [one[:2] for one in cut([1] * 9 + [100], tasks_min=4)]
    assert [(0, 2), (3, 5), (6, 8), (9, 9)] == ranges


def test_only_a_heavy_label_is_divided_by_its_weight():
    target = TASK_RECORDS // 16
    assert [(0, 0, (0, 1)), (1, 1, (0, 1))] == cut([target, 2 * target], divides=True)
    shared = [(1, 1, (share, 3)) for share in range(3)]
    assert [(0, 0, (0, 1)), *shared, (2, 2, (0, 1))] == cut([5, 3 * target, 5], divides=True)
    assert SHARES_MAX == len(cut([100 * target], divides=True))
    assert 1 == len(cut([100 * target]))


places = st.tuples(*(st.integers(0, most) for most in (1, 2, 1, 3)))


@given(st.dictionaries(places, st.sampled_from([0, 5, TASK_RECORDS // 4, TASK_RECORDS])))
def test_each_pair_of_outputs_of_a_partition_meets_in_exactly_one_task(pieces):
    labels = {
        (join, partition, side, piece): find_first_label(join, side)
        + partition * PARTITION_LABELS
        + piece
        for join, partition, side, piece in pieces
    }
    sums = Sums.of({3: (9, 9)} | {labels[place]: (9, rows) for place, rows in pieces.items()})
    spec = StageSpec("s", Grouping.GROUP_LABEL, sides=(Side("a", 1, Divisible.ALL, False),))

    def list_pairs(outputs):
        return [(a, b) for a in outputs for b in outputs if a[:2] == b[:2] and a[2] < b[2]]

    outputs = [(*place, producer) for place in pieces for producer in range(2)]
    met = Counter()
    unread = set(outputs)
    for first, last, numbers in plan_label_ranges(sums, 1000, spec):
        share = Share.of((first, last), numbers)
        low, high = share.labels if share else (first, last)
        own = [output for output in outputs if low <= labels[output[:4]] <= high]
        own = [one for one in own if not share or share.includes(one[4], labels[one[:4]])]
        met.update(list_pairs(own))
        unread.difference_update(own)
    assert (met, unread) == (Counter(list_pairs(outputs)), set())


def test_sizes_are_inflated_only_if_the_decoded_rows_would_not_fit():
    assert compute_inflation(100 << 20, 300 << 20, 0) == 1
    assert compute_inflation(100 << 20, 4000 << 20, 0) == 10
    assert compute_inflation(100 << 20, 300 << 20, 640 << 20) == 3
    assert compute_inflation(0, 0, 640 << 20) == 1


@pytest.mark.parametrize(("full_tasks", "tasks"), [(3, 8), (8, 8), (9, 16), (17, 24)])
def test_a_query_stage_gets_the_fewest_whole_waves(full_tasks, tasks):
    sums = Sums.of(dict.fromkeys(range(64), (1, full_tasks * TASK_RECORDS // 64)))
    spec = StageSpec("s", Grouping.GROUP_LABEL, slots=8)
    assert len(list(plan_label_ranges(sums, 1000, spec, fills_waves=True))) == tasks
    # The logs of release 0.11.0 replay with as many tasks as they had.
    assert len(list(plan_label_ranges(sums, 1000, spec))) == 64
