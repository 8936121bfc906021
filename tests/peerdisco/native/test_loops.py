"""The compiled loops do what Python does, with any records, and keep no reference to them."""

import gc
import pickle
import random
import sys
import time
import weakref
from bisect import bisect_right
from collections import UserString
from contextlib import suppress
from typing import Any, NamedTuple

import pytest
from hypothesis import given
from hypothesis import strategies as st

from peerdisco import native
from peerdisco.dataflow.collect import RunCollector, columns, labeller, split, split_lazily
from peerdisco.dataflow.combine import CombiningCollector, SummingCollector
from peerdisco.dataflow.keys import labels_of
from peerdisco.dataflow.nan_keys import has_nan
from peerdisco.dataflow.ordering import sorted_records
from peerdisco.dataflow.ranges import range_labels
from peerdisco.dataflow.record_stream import Batch, dumps_columns
from peerdisco.dataflow.runs import RunLengths, sorted_columns
from peerdisco.dataflow.segments import SegmentWriter
from peerdisco.dataflow.snapshot_records import take_chunk
from tests.peerdisco.dataflow.conftest import MemoryFiles

pytestmark = pytest.mark.skipif(native.loops is None, reason=native.missing)


class Text(str):
    """Equals plain text."""

    __slots__ = ()


class Number(int):
    """Equals a plain number."""

    __slots__ = ()


class Pair(NamedTuple):
    """A record with names."""

    key: Any
    value: Any


PLAIN = st.one_of(
    st.text(max_size=3),
    st.sampled_from(["\ud800", "a\0", "a", "long and longer", "long and longer still"]),
    st.binary(max_size=3),
    st.integers(-3, 3),
    st.integers(),
    st.floats(),
    st.sampled_from([0.0, -0.0, 1.0, True, False, None, 2**63, -(2**63), Text("a"), Number(1)]),
)
PARTS = st.recursive(
    PLAIN,
    lambda part: st.one_of(
        st.lists(part, max_size=3),
        st.lists(part, max_size=3).map(tuple),
        st.tuples(part, part).map(lambda fields: Pair(*fields)),
        st.dictionaries(st.text(max_size=1), part, max_size=2),
    ),
    max_leaves=4,
)
RECORDS = st.one_of(
    st.tuples(PARTS, PARTS),
    st.tuples(PARTS, PARTS),
    st.tuples(PARTS, PARTS).map(lambda pair: Pair(*pair)),
    st.tuples(PARTS, PARTS).map(list),
    PARTS,
)
COLUMNS = st.one_of(
    st.lists(st.text(max_size=12)),
    st.lists(st.sampled_from(["http://a/", "http://a/b", "http://a/b\0", "http://", "\u00e9", ""])),
    st.lists(st.binary(max_size=12)),
    st.lists(st.integers(-(2**64), 2**64)),
    st.lists(st.floats()),
    st.lists(st.tuples(st.text(max_size=2), st.integers(0, 2))),
    st.lists(PARTS),
)


def in_both(function, *arguments):
    """What a function returns or raises with the compiled loops, which is the same without."""
    results = []
    for loops in (native.loops, None):
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(native, "loops", loops)
            try:
                # As text, for which 1, 1.0 and True differ, and nan is nan.
                results.append(repr(function(*arguments)))
            except Exception as error:
                results.append(repr(error))
    assert results[0] == results[1]
    return results[0]


@pytest.mark.ci
@given(st.lists(RECORDS), st.integers(0, 9), st.booleans())
def test_native_and_python_take_chunk_return_the_same_records(records, count, is_failing):
    def function():
        yield from records
        if is_failing:
            raise KeyError(len(records))

    def take_all():
        source, taken = function(), []
        while records := list(take_chunk(source, count)):
            taken.append(records)
        return taken

    in_both(take_all)


@pytest.mark.ci
@given(st.lists(st.lists(st.tuples(PARTS, PARTS), min_size=1)))
def test_native_and_python_run_length_counting_agree(chunks):
    def count_all():
        runs = RunLengths()
        counted = [runs.add([k for k, _ in chunk], [v for _, v in chunk]) for chunk in chunks]
        return counted, runs.entries, list(runs.drain()), runs.entries

    in_both(count_all)


@pytest.mark.ci
def test_keys_that_differ_in_one_place_are_counted_apart():
    """Short ones are compared by copies of their bytes, the others by Python."""
    texts = [
        "a" * before + odd + "a" * after
        for before in range(18)
        for after in range(18 - before)
        for odd in ("", "b", "\0", "\xe9", "\ud800")
    ]
    numbers = [sign * 2**bits + 1 for sign in (1, -1) for bits in (0, 32, 61, 63, 64, 65)]
    keys = [*texts, *(text.encode(errors="replace") for text in texts), *numbers, None]

    def count_all():
        runs = RunLengths()
        for _ in range(2):
            assert runs.add(pickle.loads(pickle.dumps(keys)), [1] * len(keys))
        return list(runs.drain())

    assert "Batch" in in_both(count_all)


@pytest.mark.ci
@given(st.one_of(COLUMNS, st.lists(PLAIN), st.lists(st.lists(PLAIN, max_size=5).map(tuple))))
def test_native_and_python_column_pickling_agree(column):
    for counts in (None, [2] * len(column)):
        in_both(dumps_columns, Batch(column, column[::-1], counts))


@pytest.mark.ci
def test_pickles_are_alike_where_an_opcode_or_a_frame_changes():
    numbers = [s * 2**bits + step for s in (1, -1) for bits in range(63) for step in (-1, 0, 1)]
    texts = [one * size for one in ("a", b"a", "\u20ac") for size in (0, 85, 86, 255, 256)]
    some = [[*numbers, -(2**63), 2**63 - 1], texts, *([7] * size for size in (1, 1000, 1002))]
    some += [[(0.5, "a" * 200)] * 2000, *(["a" * 253] * 256 + [b"a" * n] for n in range(240, 256))]
    for column in some:
        batch = Batch(column, [None], None)
        assert pickle.dumps(column, 5) == native.loops.dumps(column, True, False)
        in_both(dumps_columns, batch)
    for size in (0, 1, 999, 1000, 1001, 1002, 2000, 65535, 65536):
        for value in ([7] * size, dict.fromkeys(range(size)), "a" * size):
            in_both(dumps_columns, Batch([1, 2], [value, value], None))


@pytest.mark.ci
def test_what_records_share_is_pickled_once():
    """Also the name of a module of the program, and cycles through lists and through tuples."""
    shared = [[str(number)] for number in range(3000)]
    ring: list[Any] = ["__main__"]
    ring.append(ring)
    knot: tuple[Any, ...] = ([], {})
    knot[0].append(knot)
    deep: list[Any] = []
    for _ in range(100):
        deep = [(deep,)]
    assert native.loops.dumps([shared, shared[::-1], ring], True, False) is not None
    for values in ([shared, shared[::-1]], [ring, ring], [knot, 1], [knot[0], 1], [deep, 1]):
        in_both(dumps_columns, Batch([1, 2], values, None))


@pytest.mark.ci
def test_names_of_attributes_are_pickled_once():
    class Row:
        pass

    rows = [Row(), Row()]
    for row in rows:
        setattr(row, f"field {len(rows)}", 1)
    (getattr(sys, "_clear_internal_caches", None) or sys._clear_type_cache)()  # it holds names
    in_both(dumps_columns, Batch([1, 2], [vars(row).copy() for row in rows], None))


@pytest.mark.ci
@given(st.lists(RECORDS))
def test_records_have_the_same_columns_and_types(records):
    in_both(columns, records)
    assert set(map(type, records)) == native.types_of(records)


@pytest.mark.ci
def test_a_cycle_through_a_yielded_tuple_is_still_collected():
    def function():
        yield "key", (held := {1}, cycle := [])
        cycle.append(tuple_ := (held, cycle))
        yield "key", tuple_
        references.append(weakref.ref(held))

    references: list[Any] = []
    take_chunk(function(), 9)
    gc.collect()
    assert references[0]() is None


@pytest.mark.ci
@given(COLUMNS)
def test_native_and_python_column_sorting_agree(column):
    in_both(sorted_columns, column, list(range(len(column))))


@pytest.mark.ci
@given(COLUMNS, st.integers(1, 5))
def test_native_and_python_partition_labels_agree(column, partitions):
    in_both(labels_of, column, partitions)


@pytest.mark.ci
@pytest.mark.parametrize(
    "draw",
    [
        lambda draws: draws.randbytes(draws.randrange(12)),
        lambda draws: "".join(draws.choices("ab\0é", k=draws.randrange(14))),
        lambda draws: draws.randrange(-(2 ** draws.randrange(64)), 2 ** draws.randrange(63)),
        lambda draws: draws.choice((0.0, -0.0, draws.gauss(0, 1e9))),
    ],
)
def test_long_columns_are_sorted_stably_and_fall_into_their_ranges(draw):
    draws = random.Random(1)
    keys = [draw(draws) for _ in range(20_000)]
    truth = sorted(zip(keys, range(len(keys)), strict=True))
    batch = Batch(keys, list(range(len(keys))), None)
    assert truth == list(sorted_records([batch], MemoryFiles(), "sort", 1 << 30))
    assert truth == list(zip(*sorted_columns(keys, batch.values), strict=True))
    bounds = sorted(keys[::30])
    assert [bisect_right(bounds, key) for key in keys] == range_labels(bounds, keys)


@pytest.mark.ci
@given(COLUMNS, st.integers(1, 5))
def test_keys_fall_into_the_same_ranges(column, step):
    with suppress(TypeError):
        bounds = sorted(key for key in column[::step] if not has_nan([key]))
        in_both(range_labels, bounds, column)


@pytest.mark.ci
@given(st.lists(st.integers(-1, 5) | st.sampled_from([20_000, 1 << 17]), min_size=1))
def test_native_and_python_column_splitting_agree(labels):
    def parts():
        into: dict[int, list[Batch]] = {}
        column = list(range(len(labels)))
        split(Batch(column, column, None), labels, into)
        return sorted(into.items())

    def lazy_parts():
        column = list(range(len(labels)))
        return sorted((n, list(some)) for n, some in split_lazily(column, column, labels).items())

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("peerdisco.dataflow.collect.COLD_RECORDS", 1)
        assert in_both(parts) == in_both(lazy_parts)


@pytest.mark.ci
@given(st.lists(st.lists(st.tuples(PARTS, PARTS), min_size=1)))
def test_native_and_python_collectors_write_identical_segments(chunks):
    """So that a simulated cluster does the same with and without the module."""

    def combiner(key, value, buffer, done, params):
        buffer[str(key)] = value
        return list(buffer.items()) if done or len(buffer) == 3 else None

    def write(kind, *arguments):
        files = MemoryFiles()
        collector = kind(SegmentWriter(files, "out"), labeller(3, None, None), 2000, *arguments)
        for chunk in chunks:
            collector.add(chunk)
        return collector.finish(), files.contents

    in_both(write, RunCollector)
    in_both(write, SummingCollector)
    in_both(write, CombiningCollector, combiner, None)


@pytest.mark.parametrize(("key_step", "value_step"), [(1, -31), (1 << 44, 0), (2.0**-17, 0)])
def test_regular_numbers_are_counted_as_fast_as_others(key_step, value_step):
    """Their hashes are as regular, which must not crowd them into a few slots."""

    def cpu_s(key_step, value_step):
        numbers = range(1, 100_000)
        keys, values = [n * key_step for n in numbers], [n * value_step for n in numbers]
        began = time.process_time()
        assert native.loops.Counts().add(keys, values)
        return time.process_time() - began

    usual = max(cpu_s(7919, 0), 0.005)
    assert min(cpu_s(key_step, value_step) for _ in range(3)) < 5 * usual


class Hostile:
    """Changes what holds it, and fails, whenever it is asked for anything."""

    def __init__(self, held):
        self.held = held

    def _refuse(self, *_):
        self.held.clear()
        raise ZeroDivisionError

    __eq__ = __hash__ = __lt__ = _refuse

    def __deepcopy__(self, memo):
        self.held.clear()
        return UserString("copied")


@pytest.mark.ci
def test_objects_that_raise_or_mutate_lists_behave_alike_in_both_implementations():
    def hostile():
        held: list[Any] = []
        held += [("a", [1]), (Hostile(held), "b"), ("c", Hostile(held)), ("d", 1)]
        return held

    taken = in_both(lambda: list(take_chunk(iter(list(hostile())), 9)))
    assert "[('a', [1]), ('copied', 'b'), ('c', 'copied'), ('d', 1)]" == taken
    assert "[('a', [1]), ('copied', 'b')]" == in_both(lambda: list(take_chunk(hostile(), 9)))
    keys = [Hostile([]), Hostile([])]
    assert "False" == in_both(lambda: RunLengths().add(keys, keys))
    assert "ZeroDivisionError()" == in_both(lambda: sorted_columns(keys, keys))


@pytest.mark.ci
def test_no_reference_is_kept_or_lost():
    part, other = "".join(["some", "thing"]), "".join(["so", "me"])
    loops, parts = native.loops, (part, other, [part])
    before = list(map(sys.getrefcount, parts))
    for rest in (None, part, (part,), (part, {}), (part, parts[2])):
        loops.take(iter([(part, other), rest]), 5, lambda part, memo: part, set())
        loops.snapshot((rest, [parts[2], {part: parts[2]}]), lambda part, memo: part, set())
    counts = loops.Counts()
    for _ in range(2):
        counts.add([part, other, part], [1, 1, 1])
        counts.add([part, other, part], [other, part, part])
        counts.drain()
        counts.add([part, other, part], [1, 1, part], [1, -1, 1 << 60])
    loops.sort([part, other], [other, part])
    loops.split([1, 0], ([part, other], None))
    loops.labels([part, (other, part), parts[2]], 3)
    loops.is_small([(part, other)], 3)
    for rest in ((part, other), part):
        loops.unzip([(part, other), rest])
        loops.types([part, rest])
        loops.dumps(([part, other], {part: (part, other)}, rest), True, False)
    loops.combine(lambda *_: part, {}, [1], [part], [other], part, lambda *_: other)
    counts.drain()
    for function, *arguments in (
        (loops.take, iter([(part, other), ({1}, part)]), 5, int, set()),
        (loops.take, map(len, [1]), 5, int, set()),
        (loops.take, iter([(part, other)]), 1 << 62, int, set()),
        (loops.take, part, -1, int, set()),
        (loops.snapshot, [parts[2], {part: {other}}], int, set()),
        (loops.snapshot, part),
        (counts.add, [part, other], [part]),
        (counts.add, [part], [part], [1, 1]),
        (loops.combine, int, {}, [1], [part], [other], parts[2], print),
        (loops.combine, max, {}, [1], [part, part], [other], other, print),
        (loops.split, [0, 1, 0], ([part, other],)),
        (loops.split, [0, part], ([part, other],)),
        (loops.split, [0, 1], (part,)),
        (loops.sort, [part, other], [part]),
        (loops.sort, part),
        (loops.sort,),
        (loops.labels, [part], 0),
    ):
        with pytest.raises((TypeError, IndexError, ValueError, MemoryError, ZeroDivisionError)):
            function(*arguments)
    del rest, function, arguments
    assert before == list(map(sys.getrefcount, parts))


@pytest.mark.ci
@given(st.lists(st.sampled_from([b"\n", b"\n" * 300, b"a", b"\x8a" * 70])).map(b"".join))
def test_line_ends_are_counted(text):
    assert native.loops.line_ends(text) == text.count(b"\n")
