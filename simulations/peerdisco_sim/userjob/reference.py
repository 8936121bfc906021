"""Runs a job in one process, one task at a time, to compute its expected results.

The functions run in the worker's own code (`peerdisco/worker/local.py`), so readers, combiners and
sorting behave as on a cluster. Grouping and everything distributed is replaced by a few lines here.
A cluster with failures must produce the same records.
"""

import collections
import contextlib
import functools
import itertools
import math
import pickle
import tempfile
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from peerdisco import jobpack
from peerdisco.client.errors import JobError
from peerdisco.dataflow import read_records
from peerdisco.messages import Input
from peerdisco.spec.messages.stage_messages import Grouping
from peerdisco.worker.failure import explain
from peerdisco.worker.loading import FunctionCache
from peerdisco.worker.local import LocalRunner, Setting
from peerdisco.worker.local_files import LocalFiles
from peerdisco_common.grouping import group_by
from peerdisco_common.urls import file_path
from peerdisco_sim.userjob.load import Piece, Program

PACK = "pack"
PLAIN = frozenset((str, int, bytes, bool, type(None)))
"""The types of most records. They are hashable and compare by value."""

type Records = collections.Counter[object]
"""A job's results as a multiset, since the order across partitions is undefined."""


def count_records(records: Iterable[object]) -> Records:
    """Count equal records, even if they are unhashable, and return the multiset."""
    return collections.Counter(map(comparable, records))


@dataclass(frozen=True, slots=True)
class ByValue:
    """A stand-in for an unhashable value: it compares by `key`, and has the value's repr."""

    key: object
    value: object = field(compare=False)

    def __repr__(self) -> str:
        return repr(self.value)


def comparable(value: Any) -> object:
    """Convert a value to a hashable object that compares equal for equal values.

    NaN counts as equal to itself, so that a job that yields it is not reported as wrong.
    """
    kind: Any = type(value)
    if kind in PLAIN or (kind is tuple and PLAIN.issuperset(map(type, value))):
        return value
    if isinstance(value, tuple):
        return tuple(map(comparable, value))
    if isinstance(value, frozenset | set):
        return frozenset(map(comparable, value))
    if isinstance(value, dict):
        items = frozenset((comparable(key), comparable(item)) for key, item in value.items())
        return ByValue((dict, items), value)
    if isinstance(value, list):
        return ByValue((list, tuple(map(comparable, value))), value)
    if isinstance(value, float) and math.isnan(value):
        return ByValue("nan", value)
    if kind.__eq__ is not object.__eq__:
        with contextlib.suppress(TypeError):  # the value, or something in it, is unhashable
            hash(value)
            return value
    return ByValue(_state(value), value)


def _state(value: Any) -> object:
    """Return a comparable form of an object's pickled state.

    This is for objects that are unhashable or compare by identity.
    """
    if hasattr(value, "__qualname__"):  # a class or a function
        return value.__module__, value.__qualname__
    parts = value.__reduce_ex__(pickle.HIGHEST_PROTOCOL)
    if isinstance(parts, str):  # the name of something global
        return parts
    return tuple(comparable(list(p) if isinstance(p, Iterator) else p) for p in parts)


def run_alone(program: Program, warn: Callable[[str], None] = lambda _: None) -> Records:
    """Run the job in this process and return its records. Raises JobError if its code fails.

    `warn` receives the warnings of the job's tasks.
    """
    with tempfile.TemporaryDirectory(prefix="peerdisco-alone-") as directory:
        root = Path(directory)
        runner = _create_runner(program, root, warn)
        inputs = [_input(piece, root / f"input-{at}") for at, piece in enumerate(program.pieces)]
        numbers = itertools.count(1)
        try:
            runner.sample(inputs)
            for index, stage in enumerate(program.plan.stages):
                groups = _group_inputs(stage.grouping, inputs)
                inputs = []
                for label, group in groups:
                    inputs += runner.run(index, next(numbers), label, group)
        except (Exception, SystemExit) as error:
            raise JobError(program.name, _describe(error)) from None
        return count_records(record for output in inputs for record in _records(output))


def _create_runner(program: Program, root: Path, warn: Callable[[str], None]) -> LocalRunner:
    """Create a runner in which each task unpickles its own copy of the job's functions."""
    spec = jobpack.new_spec("alone", program.plan.stages, program.plan.values, owner="alone")
    (root / PACK).write_bytes(jobpack.build(spec, program.plan.functions))
    load = functools.partial(FunctionCache(LocalFiles(root)).load, PACK, PACK)
    return LocalRunner(spec, load, root, warn=warn, setting=Setting.BARE)


def _input(piece: Piece, path: Path) -> Input:
    if piece.is_raw:
        return Input((piece.name,))
    path.write_bytes(piece.data)
    return Input((path.as_uri(),))


def _group_inputs(grouping: Grouping, inputs: list[Input]) -> list[tuple[int, list[Input]]]:
    """Return the partition label and the inputs of each task of a stage.

    The inputs are grouped as if all of them were on one node.

    It does not use the coordinator's grouping, because that is part of what is being tested.
    """
    if grouping is Grouping.SPLIT:
        return [(given.label, [given]) for given in inputs]
    if grouping in (Grouping.GROUP_ALL, Grouping.GROUP_NODE):
        return [(0, inputs)]
    groups = group_by(inputs, lambda given: given.label)
    return sorted(groups.items())


def _describe(error: BaseException) -> str:
    assert error.__traceback__ is not None
    error.with_traceback(error.__traceback__.tb_next)  # without the frame of `run_alone`
    explained = explain(error, url="", record=-1, place="alone")
    return f"alone, without any cluster: {explained.traceback or explained.message}"


def _records(output: Input) -> Iterator[object]:
    with Path(file_path(output.urls[0])).open("rb") as file:
        yield from read_records(file, trusted=True)
