"""The C module does what its Python twin does, and neither keeps nor loses a reference.

FUZZ_LIBRARY names a build of it with sanitizers, which end the process at a wrong access.
"""

import gc
import os
import sys
from collections import deque
from copy import deepcopy
from importlib.util import module_from_spec, spec_from_file_location
from typing import Any, NamedTuple

from peerdisco import native
from peerdisco.dataflow import collect, combine, keys, record_stream, runs, snapshot_records
from tests.fuzz.inputs import Choices, noise

if library := os.environ.get("FUZZ_LIBRARY"):
    spec = spec_from_file_location("loops", library)
    native.loops = module_from_spec(spec)
    spec.loader.exec_module(native.loops)
LOOPS = native.loops
assert LOOPS is not None, native.missing


class Text(str):
    """Equals plain text."""

    __slots__ = ()


class Pair(NamedTuple):
    key: Any
    value: Any


class Source(Choices):
    """Makes columns, and remembers their parts."""

    def __init__(self, data):
        super().__init__(data)
        self.parts = []

    def scalar(self):
        part = super().scalar()
        if type(part) is str:  # a lone surrogate has no UTF-8
            part = self.among((part,) * 6 + (part + "\ud800", Text(part)))
        return part

    def part(self):
        part = self.value()
        return Pair(part, self.value()) if self.below(16) == 15 else part

    def size(self):
        """Now and then enough for several blocks, and for a hash table to grow."""
        return 1 + self.below(700 if self.below(16) == 15 else 20)

    def column(self, size):
        """Mostly of one type, as the loops prefer, and with parts that repeat."""
        make = self.among((self.text, self.integer, self.real, self.binary, self.scalar, self.part))
        if self.below(4) == 3:
            distinct = [tuple(self.some(make, 3)) for _ in range(1 + self.below(8))]
        else:
            distinct = [make() for _ in range(1 + self.below(20))]
        if self.below(4) == 3:
            distinct += self.among((range(size), map(str, range(size))))
        step = 1 + self.below(7)
        column = [distinct[index * step % len(distinct)] for index in range(size)]
        if self.below(4) == 3:
            column[self.below(size)] = self.part()
        # Small numbers and the like are shared with the whole interpreter.
        self.parts += [part for part in distinct[:20] if not is_shared(part)]
        return column


def is_shared(part):
    if isinstance(part, str | bytes | tuple):
        return len(part) < 2
    return part is None or (isinstance(part, int) and abs(part) <= 4096)


def taking(source):
    size = source.size()
    records = list(zip(source.column(size), source.column(size), strict=True))
    for _ in range(source.below(3)):
        records[source.below(size)] = source.part()
    count, is_failing = 1 + source.below(30), source.below(2)

    def function():
        yield from records
        if is_failing:
            raise KeyError(size)

    def take_all():
        remaining = function()
        return list(iter(lambda: list(snapshot_records.take_chunk(remaining, count)), []))

    return take_all


def copying(source):
    """A record that only its function refers to, whose parts may repeat or hold themselves."""
    made = [[]]
    for _ in range(source.below(8)):
        parts = source.some(lambda: source.among(made) if source.below(2) else source.scalar(), 3)
        kind = source.among((list, tuple, dict, Pair, deque))
        if kind is dict:
            made.append({source.among((source.scalar(), (1,), Pair(1, 2))): one for one in parts})
        else:
            made.append(Pair(parts, None) if kind is Pair else kind(parts))
        if source.below(4) == 3 and type(holder := source.among(made)) is list:
            holder.append(made[-1])
    record = source.among(made), made[-1]

    def function():
        yield deepcopy(record)  # the C module needs no memo for a part with one reference
        own = deepcopy(record)
        yield own
        for part in containers(own):
            part.clear()

    def copy_all():
        taken = snapshot_records.take_chunk(function(), 3)
        for copy in (*taken, snapshot_records.deep_copy(deepcopy(record))):
            assert shape(record) == shape(copy)

    return copy_all


def containers(part, seen=None):
    """The mutable containers in a record, in order, each as often as it is referred to."""
    seen = {} if seen is None else seen
    found = [part] if isinstance(part, list | dict | deque) else []
    if isinstance(part, tuple) or (found and id(part) not in seen):
        seen[id(part)] = part
        for inner in part.values() if isinstance(part, dict) else part:
            found += containers(inner, seen)
    return found


def shape(record):
    """The contents of its mutable containers, and which of these are the same."""
    numbers, found = {}, containers(record)
    for part in found:
        numbers.setdefault(id(part), len(numbers))

    def shown(part):
        if isinstance(part, tuple):
            return type(part), [*map(shown, part)]
        return numbers.get(id(part)) if isinstance(part, list | dict | deque) else repr(part)

    contents = [[*map(shown, one.items() if isinstance(one, dict) else one)] for one in found]
    return shown(record), [*map(type, found)], contents


def counting(source):
    chunks = []
    for size in source.some(source.size, 4):
        columns = [source.column(size) for _ in range(2 + source.below(2))]
        chunks.append((columns, source.below(4) == 3))

    def count_all():
        counts = runs.new_counts()
        steps = [(counts.add(*one), len(counts), drain and counts.drain()) for one, drain in chunks]
        return steps, counts.drain()

    return count_all


def sorting(source):
    column = source.column(source.size())
    return lambda: runs.sorted_columns(column, list(range(len(column))))


def labelling(source):
    column = source.column(source.size())
    partitions = 1 + abs(source.integer()) % (2**63 - 1)
    return lambda: keys.labels_of(column, partitions)


def splitting(source):
    labels = [source.among((0, 1, 2, 4095, source.integer())) for _ in range(source.size())]
    column = source.column(len(labels))
    batch = record_stream.Batch(column, labels, source.among((None, column)))

    def split():
        parts = {}
        collect.split(batch, labels, parts)
        return sorted(parts.items())

    return split


def measuring(source):
    column = source.column(source.size())
    batch = record_stream.Batch(column, column[::-1], None)
    return lambda: record_stream.dumps_columns(batch)


def combining(source):
    size, full = source.size(), source.below(5)
    labels, names, values = (source.column(size) for _ in range(3))

    def combiner(key, value, buffer, done, params):
        buffer[key] = value, done, params
        return buffer.popitem() if len(buffer) == full else None

    def combine_all():
        buffers, stored = {}, []
        loop = combine._combine if native.loops is None else native.loops.combine
        loop(combiner, buffers, labels, names, values, full, lambda *one: stored.append(one))
        return buffers, stored

    return combine_all


LOOPS_TESTED = (taking, copying, counting, sorting, labelling, splitting, measuring, combining)


def seeds():
    return [bytes([number]) + data for number in range(len(LOOPS_TESTED)) for data in noise(8, 300)]


def check(data):
    assert data.count(b"\n") == LOOPS.line_ends(data)
    source = Source(data)
    function = source.among(LOOPS_TESTED)(source)
    expected = outcome(function, None)
    if not is_balanced(function, expected, source.parts):
        gc.collect()  # an exception may have left a cycle that refers to parts
        assert is_balanced(function, expected, source.parts, gc.collect), "references differ"


def is_balanced(function, expected, parts, tidy=lambda: None):
    """Check the result with the C module; whether the parts have as many references as before."""
    before = list(map(sys.getrefcount, parts))
    actual = outcome(function, LOOPS)
    assert expected == actual, f"Python: {expected:.1000}\nC: {actual:.1000}"
    tidy()
    return before == list(map(sys.getrefcount, parts))


def outcome(function, loops):
    """As text, in which 1, 1.0 and True differ, and nan is nan."""
    native.loops = loops
    try:
        return repr(function())
    except (TypeError, KeyError) as error:  # no order, no hash, or the failing function
        return repr(error)
