"""How types that no one has declared become known: each task notes those it saw as a side result.

A later stage, or the client, joins the notes of all tasks. So no result depends on which rows
happened to share a batch or a task, and a column that no row has is an error rather than nulls.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import lru_cache
from hashlib import blake2b
from typing import Any

import msgspec
import pyarrow as pa

from peerdisco.dataset.plan.binding import Binding, bound
from peerdisco.dataset.plan.nodes import walk
from peerdisco.dataset.plan.programs import Operator
from peerdisco.dataset.plan.python_steps import Read, Tabulate
from peerdisco.dataset.sql.engine import Engine
from peerdisco.dataset.tables.json_shapes import Shape, shape_and_array
from peerdisco.dataset.tables.rows import (
    PICKLES,
    Chunk,
    chunk_of,
    fitted,
    in_tables,
    packed,
    unpickled,
)
from peerdisco.dataset.tables.schemas import FILLER, conformed, empty, narrowed, unified
from peerdisco.functions.task import put

SCHEMAS_MAX = 32
"""For how many sets of notes a process remembers their schema."""

Shapes = Mapping[str, Shape]
"""The shape of each column."""


class Bindings:
    """The bindings of a job's operators, with what its tasks have learnt and found.

    Args:
        notes: Returns the side results whose keys have a prefix.
        findings: Returns those about an input; None or nothing unless its stage was repeated.
    """

    def __init__(
        self,
        engine: Engine,
        roots: Sequence[Operator],
        notes: Callable[[str], tuple[bytes, ...]],
        findings: Callable[[str], tuple[bytes, ...] | None],
    ) -> None:
        self._engine, self._notes = engine, notes
        self._known: dict[Operator, Binding | None] = {}
        for node in walk(*roots):
            guess = node.step.guess if isinstance(node.step, Read) else None
            if guess is not None and (found := findings(node.name)):
                self._known[node] = Binding(narrowed(guess.revised(found), node.wanted))
        self._is_revised = bool(self._known)

    def of(self, node: Operator) -> Binding | None:
        """None for a node whose rows have no one schema. Raises BadQuery."""
        if node.binding is not None and not self._is_revised:
            return node.binding
        if node not in self._known:
            if isinstance(step := node.step, Tabulate) and step.schema is None:
                notes = self._notes(_prefix(node))
                self._known[node] = Binding(_learnt(notes, step.is_irregular))
            else:
                self._known[node] = bound(node, self._engine, self.schema)
        return self._known[node]

    def schema(self, node: Operator) -> pa.Schema | None:
        binding = self.of(node)
        return binding and binding.schema


def noting(node: Operator, tables: Iterable[pa.Table]) -> Iterator[pa.Table]:
    """Pass a node's tables on, and note their types at the end. Raises BadQuery."""
    seen: list[pa.Schema] = []
    for table in filter(len, tables):  # the types of empty tables are guesses
        if table.schema not in seen:
            seen = [unified([*seen, table.schema])]
        # Tasks must agree on the order of columns, and shuffle a UUID as the text that it becomes.
        yield conformed(table, seen[0]).select(sorted(seen[0].names))
    for schema in seen:
        _put(node, _bytes(schema))


def noting_shapes(node: Operator, given: Iterable[Any]) -> Iterator[pa.Table]:
    """Like `noting`, for rows or chunks of JSON. What a table would change goes on as it is."""
    seen: list[Shapes] = []

    def table_of(chunk: Chunk) -> pa.Table:
        found = _shapes_and_arrays(chunk)
        seen[:] = [_merged([*seen, {name: shape for name, (shape, _) in found.items()}])]
        if chunk.kept is not None:
            if not (chunk := chunk.sample()):
                return empty(unified([]))
            found = _shapes_and_arrays(chunk)
        arrays = {name: found[name][1] for name in sorted(found)}
        if any(array is None for array in arrays.values()):
            return packed([chunk], len(chunk))
        return pa.table(arrays or {FILLER: pa.nulls(len(chunk))})

    if node.inputs[0].gives_rows:
        yield from in_tables(given, lambda rows: table_of(chunk_of(rows, node.wanted)))
    else:
        yield from map(table_of, filter(len, given))
    for shapes in seen:
        _put(node, msgspec.msgpack.encode(shapes))


def _shapes_and_arrays(chunk: Chunk) -> dict[str, tuple[Shape, Any]]:
    return {name: shape_and_array(name, values) for name, values in chunk.columns.items()}


def settled(table: pa.Table, schema: pa.Schema) -> Iterator[pa.Table]:
    """Give a table of an earlier stage the types that all tasks have learnt. Raises BadQuery."""
    if table.schema == PICKLES:
        yield from (fitted(chunk, None, schema) for chunk in unpickled([table]))
    else:
        yield conformed(table, schema)


def _prefix(node: Operator) -> str:
    return f"dataset-columns:{node.number}:"


def _put(node: Operator, note: bytes) -> None:
    """Tasks that saw the same use the same key."""
    put(_prefix(node) + blake2b(note, digest_size=8).hexdigest(), note)


@lru_cache(SCHEMAS_MAX)
def _learnt(notes: tuple[bytes, ...], are_shapes: bool) -> pa.Schema:
    """The schema that fits all notes, in the order of the one with the most columns."""
    if not (are_shapes and notes):
        return unified(sorted((pa.ipc.read_schema(pa.py_buffer(n)) for n in notes), key=_rank))
    shapes = (msgspec.msgpack.decode(note, type=dict[str, Shape]) for note in notes)
    return _schema(_merged(sorted(shapes, key=lambda one: _rank(_schema(one)))))


def _rank(schema: pa.Schema) -> tuple[int, bytes]:
    return -len(schema), _bytes(schema)


def _bytes(schema: pa.Schema) -> bytes:
    return bytes(schema.serialize())


def _merged(some: Iterable[Shapes]) -> dict[str, Shape]:
    """Merge shapes into the first."""
    first, *others = map(dict, some)
    for shapes in others:
        for name, shape in shapes.items():
            first.setdefault(name, Shape()).merge(shape)
    return first


def _schema(shapes: Shapes) -> pa.Schema:
    fields = [(name, shape.type(name)) for name, shape in shapes.items()]
    return unified([pa.schema(fields or [(FILLER, pa.null())])])
