"""The truth about a job: one process, one task after the other, no cluster.

The functions run in the worker's own code, so readers, combiners and sorting mean what they mean on
a cluster; grouping and everything distributed is replaced by a few lines here. What users get on
one machine with no failures is what they must get from many with failures.
"""

from __future__ import annotations

import collections
import contextlib
import math
import pickle
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from urllib.parse import unquote

from peerdisco import jobpack
from peerdisco.client.errors import JobError
from peerdisco.dataflow import read_records
from peerdisco.messages import WIRE, Assignment, Finished, Grouping, Input, Output
from peerdisco.worker.local_files import LocalFiles
from peerdisco.worker.messages import (
    Completed,
    InputKind,
    LocalInput,
    RunTask,
    decode_response,
    encode,
)
from peerdisco.worker.service import Service
from peerdisco_sim.userjob.load import RAW_SCHEME, Program

MEMORY_BYTES = 256 << 20
PACK = "pack"
PLAIN = frozenset((str, int, bytes, bool, type(None)))
"""What most records are made of: these have a hash and are equal by value."""

Parts = list[tuple[int, LocalInput]]
"""Inputs of a stage with their labels."""

Records = collections.Counter[object]
"""What came out, as a multiset: the order across partitions is undefined."""


def count_records(records: Iterable[object]) -> Records:
    """The multiset of records, whatever they are made of."""
    return collections.Counter(map(comparable, records))


@dataclass(frozen=True, slots=True)
class ByValue:
    """Represents a value without a hash in a multiset, and has its `repr`.

    Attributes:
        key: Equal for equal values.
        value: One of them.
    """

    key: object
    value: object = field(compare=False)

    def __repr__(self) -> str:
        return repr(self.value)


def comparable(value: Any) -> object:
    """Something with a hash that is equal when the values are, in whatever order they were built.

    What is not a number (NaN) counts as equal to itself: a job that yields it is not wrong.
    """
    kind: Any = type(value)
    if kind in PLAIN or (kind is tuple and PLAIN.issuperset(map(type, value))):
        return value
    if isinstance(value, tuple):
        return tuple(map(comparable, value))
    if isinstance(value, frozenset | set):
        return frozenset(map(comparable, value))
    if isinstance(value, dict):
        items = frozenset((comparable(key), comparable(each)) for key, each in value.items())
        return ByValue((dict, items), value)
    if isinstance(value, list):
        return ByValue((list, tuple(map(comparable, value))), value)
    if isinstance(value, float) and math.isnan(value):
        return ByValue("nan", value)
    if kind.__eq__ is not object.__eq__:
        with contextlib.suppress(TypeError):  # it has no hash, or something in it has none
            hash(value)
            return value
    return ByValue(_state(value), value)


def _state(value: Any) -> object:
    """What `pickle` keeps of an object that has no hash, or that equals nothing but itself."""
    if hasattr(value, "__qualname__"):  # a class or a function
        return value.__module__, value.__qualname__
    parts = value.__reduce_ex__(pickle.HIGHEST_PROTOCOL)
    if isinstance(parts, str):  # the name of something global
        return parts
    return tuple(comparable(list(p) if isinstance(p, Iterator) else p) for p in parts)


def run_alone(program: Program) -> Records:
    """The records that the job produces in one process. Raises JobError when its code fails."""
    with tempfile.TemporaryDirectory(prefix="peerdisco-alone-") as directory:
        return _Alone(program, Path(directory)).run()


class _Alone:
    """One run in one directory."""

    def __init__(self, program: Program, root: Path) -> None:
        self._program = program
        self._root = root
        self._service = Service(LocalFiles(root), name="alone")
        spec = jobpack.new_spec("alone", program.plan.stages, program.plan.values)
        (root / PACK).write_bytes(jobpack.build(spec, program.plan.functions))
        self._tasks = 0

    def run(self) -> Records:
        """All stages; what the last one wrote."""
        parts = [(0, self._input(number)) for number in range(len(self._program.pieces))]
        outputs: list[Output] = []
        for index, stage in enumerate(self._program.plan.stages):
            outputs = []
            for label, group in _grouped(stage.grouping, parts):
                outputs += self._task(index, label, group)
            parts = [(output.label, _records_of(output)) for output in outputs]
        return count_records(record for output in outputs for record in self._records(output.url))

    def _input(self, number: int) -> LocalInput:
        piece = self._program.pieces[number]
        if piece.is_raw:
            text = unquote(piece.name.removeprefix(RAW_SCHEME))
            return LocalInput(piece.name, InputKind.TEXT, text=text)
        path = f"input-{number}"
        (self._root / path).write_bytes(piece.data)
        return LocalInput(f"file:{path}", InputKind.LINES, path, size=len(piece.data))

    def _task(self, index: int, label: int, group: Parts) -> Sequence[Output]:
        program = self._program
        stage = program.plan.stages[index]
        self._tasks += 1
        assignment = Assignment(
            job="alone",
            pack=PACK,
            stage=index,
            stage_name=stage.name,
            task=self._tasks,
            attempt=self._tasks,
            label=label,
            inputs=tuple(Input((local.url,), own) for own, local in group),
            partitions=program.plan.partitions,
            final=index == len(program.plan.stages) - 1,
            wire=WIRE,
        )
        inputs = tuple(local for _, local in group)
        request = RunTask(assignment, PACK, inputs, f"out-{self._tasks}", MEMORY_BYTES)
        *_, last = map(decode_response, self._service.handle(encode(request)))
        assert isinstance(last, Completed)
        if not isinstance(last.outcome, Finished):
            error = last.outcome.error
            raise JobError(program.name, f"alone, without any cluster: {error.traceback or error}")
        return last.outcome.outputs

    def _records(self, path: str) -> Iterable[object]:
        with (self._root / path).open("rb") as file:
            yield from read_records(file, trusted=True)


def _records_of(output: Output) -> LocalInput:
    return LocalInput(f"file:{output.url}", InputKind.RECORDS, output.url)


def _grouped(grouping: Grouping, parts: Parts) -> list[tuple[int, Parts]]:
    """What each task of a stage works on: one part, those with one label, or all.

    All of it is on one node.
    """
    if grouping is Grouping.SPLIT:
        return [(label, [(label, local)]) for label, local in parts]
    if grouping in (Grouping.GROUP_ALL, Grouping.GROUP_NODE):
        return [(0, parts)]
    groups: dict[int, Parts] = {}
    for label, local in parts:
        groups.setdefault(label, []).append((label, local))
    return sorted(groups.items())
