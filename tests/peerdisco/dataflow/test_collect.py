"""The map side: nothing is lost between a function and its segments, whatever the memory limit."""

import pickle
import weakref
from collections import Counter
from decimal import Decimal
from fractions import Fraction
from typing import Any

import pytest

from peerdisco.dataflow import BadRecord, Segment, default_partition
from peerdisco.dataflow.collect import (
    CHUNK_RECORDS,
    LabelledRecords,
    RunCollector,
    columns,
    entry_bytes,
    labeller,
)
from peerdisco.dataflow.combine import CombiningCollector, SummingCollector
from peerdisco.dataflow.segments import HELD_RECORDS, SegmentWriter
from peerdisco.functions import sum_combiner, sum_reduce

pytestmark = pytest.mark.usefixtures("both_loops")

RECORDS = [(f"word{number * 7919 % 3001}", number % 5) for number in range(20_000)]


def feed(collector, records):
    for start in range(0, len(records), CHUNK_RECORDS):
        collector.add(records[start : start + CHUNK_RECORDS])
    segments: list[Segment] = collector.finish()
    return segments


@pytest.mark.parametrize("memory", [1, 300_000, 1 << 30])
@pytest.mark.parametrize("ordered", [False, True])
def test_all_records_arrive_under_their_label(files, memory, ordered):
    collector = RunCollector(
        SegmentWriter(files, "out"), labeller(5, None, None), memory, ordered=ordered
    )
    segments = feed(collector, RECORDS)
    assert [0, 1, 2, 3, 4] == [segment.label for segment in segments]
    together: Counter[Any] = Counter()
    for segment in segments:
        records = files.records(segment)
        assert len(records) == segment.records
        assert len(files.contents[segment.path]) == segment.size
        assert {segment.label} == {default_partition(key, 5) for key, _ in records}
        together.update(records)
    assert Counter(RECORDS) == together
    assert sorted(segment.path for segment in segments) == sorted(files.contents)


@pytest.mark.ci
@pytest.mark.parametrize("memory", [100_000, 500_000])
def test_ordered_records_keep_their_order_through_spills(files, memory):
    """With more memory, some are encoded already when it runs short."""
    writer, records = SegmentWriter(files, "out"), RECORDS * 10
    collector = RunCollector(writer, labeller(0, None, None), memory, ordered=True)
    [segment] = feed(collector, records)
    assert writer.spills > 1
    assert files.records(segment) == records


@pytest.mark.quick
def test_records_are_encoded_and_freed_as_soon_as_each_label_has_a_batch(files):
    writer = SegmentWriter(files, "out")
    collector = RunCollector(writer, labeller(2, None, None), 1 << 30, partitions=2)
    value = {1}
    is_alive = weakref.ref(value)
    collector.add([(key, value) for key in range(HELD_RECORDS)])
    del value
    assert is_alive()
    collector.add([(key, {2}) for key in range(HELD_RECORDS)])
    assert not is_alive()
    assert [] == files.written
    assert 2 * HELD_RECORDS == sum(segment.records for segment in collector.finish())


@pytest.mark.ci
@pytest.mark.parametrize("memory", [1, 600_000, 1 << 30])
def test_labelled_records_keep_their_order_however_they_are_kept(files, memory):
    records, many = LabelledRecords(SegmentWriter(files, "out"), memory, "a record"), RECORDS * 5
    for start in range(0, len(many), 1000):
        records.add(0, many[start : start + 1000])
        records.add(1, [many[start]])
        records.account(180)
    assert [many, many[::1000]] == list(map(files.records, records.finish()))


@pytest.mark.ci
@pytest.mark.parametrize("kind", [list, tuple, set, dict.fromkeys])
def test_the_size_estimate_of_a_long_container_is_close_to_its_real_size(kind):
    value = kind(f"word{number:06}" for number in range(50_000))
    assert pytest.approx(3 * len(pickle.dumps(value, 5)), rel=0.2) == entry_bytes(["key"], [value])


@pytest.mark.quick
def test_a_partition_function_may_name_any_label(files):
    labels = labeller(2, lambda key, partitions, params: params + len(key), 100)
    segments = feed(
        RunCollector(SegmentWriter(files, "out"), labels, 1 << 20),
        [("a", 1), ("bb", 1), ("a", 1)],
    )
    assert [(101, 2), (102, 1)] == [(segment.label, segment.records) for segment in segments]


@pytest.mark.quick
def test_without_partitions_everything_is_label_zero(files):
    for partitions in (0, 1):
        collector = RunCollector(
            SegmentWriter(files, "out"), labeller(partitions, None, None), 1 << 20
        )
        assert [0] == [segment.label for segment in feed(collector, RECORDS[:100])]


@pytest.mark.quick
def test_no_records_leave_no_segments(files):
    collector = RunCollector(SegmentWriter(files, "out"), labeller(3, None, None), 1 << 20)
    assert feed(collector, []) == []
    assert files.contents == {}


@pytest.mark.quick
def test_values_that_cannot_be_hashed_are_carried_as_they_are(files):
    records: list[tuple[Any, Any]] = [("a", [1]), ("b", {"x": 1}), ("a", [1])]
    collector = RunCollector(SegmentWriter(files, "out"), labeller(1, None, None), 1 << 20)
    [segment] = feed(collector, records)
    assert records == files.records(segment)


@pytest.mark.quick
@pytest.mark.parametrize("odd", [None, 1, ("a",), ("a", 1, 2), "abc", {"a": 1, "b": 2}, iter("ab")])
def test_a_record_that_is_not_a_pair_is_shown_in_the_error(odd):
    with pytest.raises(BadRecord, match=r"a record must be a pair \(key, value\); got "):
        columns([("a", 1), odd])


@pytest.mark.quick
@pytest.mark.parametrize("records", [["ab", "cd"], [("k", 1), "ab"]])
def test_a_two_character_string_is_not_accepted_as_a_pair(records):
    with pytest.raises(BadRecord, match="got 'ab'"):
        columns(records)


@pytest.mark.quick
def test_two_element_lists_are_accepted_as_pairs():
    assert (["a"], [1]) == columns([["a", 1]])


def summing(key, value, buffer, done, params):
    if done:
        return sorted(buffer.items())
    buffer[key] = buffer.get(key, 0) + value
    if len(buffer) < params:
        return None
    full = list(buffer.items())
    buffer.clear()
    return full


@pytest.mark.ci
@pytest.mark.parametrize("buffer_size", [10, 1 << 30])
@pytest.mark.parametrize("memory", [1, 1 << 30])
def test_combiner_output_is_complete_and_correctly_partitioned(files, buffer_size, memory):
    collector = CombiningCollector(
        SegmentWriter(files, "out"), labeller(3, None, None), memory, summing, buffer_size
    )
    sums: Counter[Any] = Counter()
    for segment in feed(collector, RECORDS):
        for key, value in files.records(segment):
            assert segment.label == default_partition(key, 3)
            sums[key] += value
    expected: Counter[Any] = Counter()
    for key, value in RECORDS:
        expected[key] += value
    assert expected == sums


@pytest.mark.quick("python-1-1")
@pytest.mark.parametrize("memory", [1, 1 << 30])
@pytest.mark.parametrize("last", [1, 0.5, 1 << 70, Fraction(1, 3)])
def test_the_summing_collector_equals_sum_combiner(files, memory, last):
    records = [*RECORDS, ("word1", last), ("word1", 0.1), (1, 1), (1.0, 2), (True, 3)]
    sums: dict[Any, Any] = {}
    for key, value in records:
        sum_combiner(key, value, sums, False, None)
    added: dict[Any, Any] = {}
    segments = feed(
        SummingCollector(SegmentWriter(files, "out"), labeller(3, None, None), memory), records
    )
    for segment in segments:
        for key, value in files.records(segment):
            assert segment.label == default_partition(key, 3)
            assert memory == 1 or key not in added
            added[key] = added.get(key, 0) + value
    assert pytest.approx(sums) == added
    assert memory == 1 or sums == added


def sums_of(files, values):
    """By the reduce alone, and after each kind of combining in tasks of one and of three values."""
    records = [("key", value) for value in values]
    yield dict(sum_reduce(records, None))["key"]
    for size in (1, 3):
        collected, combined = [], []
        for start in range(0, len(records), size):
            part, buffer = records[start : start + size], dict[Any, Any]()
            writer = SegmentWriter(files, f"out-{size}-{start}")
            [segment] = feed(SummingCollector(writer, labeller(1, None, None), 1 << 20), part)
            collected += files.records(segment)
            for key, value in part:
                sum_combiner(key, value, buffer, False, None)
            combined += buffer.items()
        yield from (dict(sum_reduce(sums, None))["key"] for sums in (collected, combined))


@pytest.mark.ci
@pytest.mark.parametrize("kind", ["scalars", "mixed", "arrays", "series"])
def test_booleans_of_numpy_are_counted_as_sum_counts_them(files, kind):
    np, pd = pytest.importorskip("numpy"), pytest.importorskip("pandas")
    flags = np.array([True, False])
    kinds = {"scalars": [np.True_], "mixed": [True, np.True_], "arrays": [flags]}
    values = kinds.get(kind, [pd.Series(flags)]) * 4
    assert {repr(sum(values))} == set(map(repr, sums_of(files, values)))


@pytest.mark.quick
@pytest.mark.parametrize("value", ["a", b"a", [1], (1,), Counter("ab")], ids=repr)
def test_non_numeric_values_are_summed_too(files, value):
    assert [value + value + value + value] * 5 == list(sums_of(files, [value] * 4))
    with pytest.raises(TypeError):
        sum_reduce([("key", 1), ("key", value)], None)


@pytest.mark.quick
def test_sums_need_no_order_of_the_keys(files):
    keys = [Decimal(1), Decimal("nan"), "text"]
    collector = SummingCollector(SegmentWriter(files, "out"), labeller(3, None, None), 1 << 20)
    segments = feed(collector, [(key, 1) for key in keys] * 2)
    found = [record for segment in segments for record in files.records(segment)]
    assert sorted(str((key, 2)) for key in keys) == sorted(map(str, found))


@pytest.mark.quick
def test_only_what_a_combiner_returns_is_stored(files):
    collector = CombiningCollector(
        SegmentWriter(files, "out"), labeller(3, None, None), 1 << 20, lambda *_: None, None
    )
    assert feed(collector, RECORDS[:10]) == []
