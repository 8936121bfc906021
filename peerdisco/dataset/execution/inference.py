"""Distributed schema inference for JSON and for the results of Python functions.

Each task publishes the types that it saw as a side result. A later stage, or the client, merges the
types from all tasks. For example, if one task sees `{"x": 1}` and another sees `{"x": 2.5, "y":
"a"}`, the next stage casts both rows to `x double, y string`.

The result therefore does not depend on how rows are divided among batches and tasks. A column that
no row contains is an error, not a column of nulls.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import lru_cache
from hashlib import blake2b
from pickle import PicklingError
from typing import Any

import msgspec
import pyarrow as pa

from peerdisco.dataset.plan.binding import Binding, bind
from peerdisco.dataset.plan.nodes import walk
from peerdisco.dataset.plan.programs import Operator, Program
from peerdisco.dataset.plan.python_steps import Read, Tabulate
from peerdisco.dataset.plan.sql_steps import Step
from peerdisco.dataset.sql.engine import Engine
from peerdisco.dataset.tables.former_json import settle_results, unify_results
from peerdisco.dataset.tables.json_shapes import (
    Shape,
    infer_shape,
    is_too_deep,
    merge_shapes,
    shape_and_array,
    shape_and_vectors,
)
from peerdisco.dataset.tables.nested_json import ParsedColumn
from peerdisco.dataset.tables.rows import (
    PICKLES,
    Chunk,
    convert_in_chunks,
    convert_to_schema,
    describe_deep_nesting,
    pack_objects,
    rows_to_chunk,
    unpickle_rows,
)
from peerdisco.dataset.tables.schemas import (
    FILLER,
    conformed,
    empty_table,
    narrow_schema,
    unify_schemas,
)
from peerdisco.errors import BadQuery
from peerdisco.functions.findings import findings, report_finding
from peerdisco.functions.task import Task, note_use, put, values_with
from peerdisco.spec.shuffle.contributions import INFERRED_TYPES
from peerdisco.worker.failure import blame_shortage

SCHEMAS_MAX = 32
"""The number of inferred schemas that each process caches."""

type Shapes = Mapping[str, Shape]
"""The observed JSON structure of each column, keyed by column name."""
_NOTES = msgspec.msgpack.Decoder(dict[str, Shape] | tuple[bytes, int, dict[str, Shape]])


class Bindings:
    """Resolves the schema and SQL of each operator, using the types that tasks have inferred.

    Args:
        notes: Returns the job's side results whose keys start with a given prefix.
        findings: Returns the schema updates that tasks have reported for an input. The result is
            None or empty unless the input's stage has been repeated.
    """

    def __init__(
        self,
        engine: Engine,
        roots: Sequence[Operator],
        notes: Callable[[str], tuple[bytes, ...]],
        findings: Callable[[str], tuple[bytes, ...] | None],
    ) -> None:
        self._engine = engine
        self._roots = roots
        self._notes = notes
        self._known: dict[Operator, Binding | None] = {}
        for node in walk(*roots):
            guess = node.step.guess if isinstance(node.step, Read) else None
            if guess is None:
                continue
            updates = findings(node.name)
            if updates:
                self._known[node] = Binding(narrow_schema(guess.revised(updates), node.wanted))
        self._is_revised = bool(self._known)

    def of(self, node: Operator) -> Binding | None:
        """Return an operator's schema and SQL, or None if its rows have no common schema."""
        if node.binding is not None and not self._is_revised and node not in self._known:
            return node.binding
        if node not in self._known:
            step = node.step
            if isinstance(step, Tabulate) and step.schema is None:
                schema = _inferred_schema(self._notes(_prefix(node)), step.is_irregular)
                note_use(_prefix(node), _serialize(schema))
                self._known[node] = Binding(schema)
            else:
                self._known[node] = bind(node, self._engine, self.schema)
        return self._known[node]

    def look_up(self, prefix: str) -> None:
        """Read the inferred types that are published under a prefix, so that their use is noted."""
        self.of(next(node for node in walk(*self._roots) if _prefix(node) == prefix))

    def substitute(self, node: Operator, step: Step) -> None:
        """Make an operator run another step, which must produce the same columns."""
        self._known[node] = bind(replace(node, step=step), self._engine, self.schema)

    def schema(self, node: Operator) -> pa.Schema | None:
        binding = self.of(node)
        return binding and binding.schema


def job_notes(prefix: str) -> tuple[bytes, ...]:
    """Return the types that all tasks have published under a prefix."""
    try:
        return values_with(prefix)
    except ConnectionError as error:  # The types of many tasks may exceed a size limit together.
        blame_shortage(error, "it cannot read the types that other tasks have inferred")
        raise


def own_notes(prefix: str) -> tuple[bytes, ...]:
    """Return the inferred types that this task itself has published.

    A task that runs the whole query uses them in place of the types from earlier stages.
    """
    published: dict[str, bytes] = Task.side_results
    return tuple(sorted({note for key, note in published.items() if key.startswith(prefix)}))


def is_rerun_requested() -> bool:
    """Return True if this task has reported a schema update, so that its rows will be dropped."""
    return bool(Task.unasked and Task.unasked.reported)


def request_rerun_for_types(program: Program) -> bool:
    """Request a rerun of the stage if an unknown column type may have caused the task's error.

    Returns True if a rerun was requested.
    """
    steps = (node.step for node in program.inputs.values())
    key = f"waiting in stage {program.number}"
    if any(isinstance(step, Read) and step.unseen for step in steps) and findings(key) is None:
        report_finding(key, b"")
        return True
    return False


def infer_table_types(
    node: Operator, tables: Iterable[pa.Table], known: Iterable[pa.Schema] = ()
) -> Iterator[pa.Table]:
    """Pass tables through, and publish their combined schema for later stages.

    `known` has the columns that exist even without rows. Raises BadQuery if the tables have
    incompatible types.
    """
    seen = list(known)
    for table in filter(len, tables):  # The types of an empty table are unreliable.
        if table.schema not in seen:
            seen = [unify_results([*seen, table.schema])]
        # Tasks must agree on the column order, and must hash a UUID as the string it becomes.
        yield conformed(table, seen[0]).select(sorted(seen[0].names))
    for schema in seen:
        _publish(node, _serialize(schema))


def infer_json_types(
    node: Operator, records: Iterable[Any], text_range: tuple[str, int] | None = None
) -> Iterator[pa.Table]:
    """Convert JSON rows or chunks to tables, and publish their structure for later stages.

    Values that Arrow cannot represent exactly are passed on as pickles. If the rows come from a
    byte range, `text_range` has the file's URL and the index of the range.
    """
    seen: list[Shapes] = []

    def note_shapes(shapes: Shapes) -> None:
        seen[:] = [_merge_shapes([*seen, shapes])]

    def table_of(chunk: Chunk) -> pa.Table:
        if chunk.kept is None:
            columns = _shapes_and_arrays(node, chunk)
            note_shapes({name: shape for name, (shape, _) in columns.items()})
        else:
            note_shapes({name: _find_shape(name, values) for name, values in chunk.columns.items()})
            if not chunk.kept.any():
                return empty_table(unify_schemas([]))
            chunk = chunk.sample()
            columns = _shapes_and_arrays(node, chunk)
        arrays = {name: columns[name][1] for name in sorted(columns)}
        if any(array is None for array in arrays.values()):
            try:
                return pack_objects([chunk], len(chunk))
            except RecursionError, PicklingError:
                for name, (shape, _) in columns.items():
                    if is_too_deep(shape):
                        raise BadQuery(describe_deep_nesting(name)) from None
                raise
        return pa.table(arrays or {FILLER: pa.nulls(len(chunk))})

    if node.inputs[0].gives_rows:
        yield from convert_in_chunks(
            records, lambda rows: table_of(rows_to_chunk(rows, node.wanted))
        )
    else:
        yield from map(table_of, filter(len, records))
    for shapes in seen:
        note: Any = shapes
        if text_range is not None:  # A URL may contain credentials.
            url, number = text_range
            note = blake2b(ascii(url).encode(), digest_size=8).digest(), number, shapes
        _publish(node, msgspec.msgpack.encode(note))


def _find_shape(name: str, values: Any) -> Shape:
    is_parsed = isinstance(values, ParsedColumn)
    return merge_shapes([values.shape]) if is_parsed else infer_shape(name, values)


def _shapes_and_arrays(node: Operator, chunk: Chunk) -> dict[str, tuple[Shape, Any]]:
    def describe(name: str, values: Any) -> tuple[Shape, Any]:
        if isinstance(values, ParsedColumn):  # Its text must travel too, so it has no array yet.
            return _find_shape(name, values), None
        return (shape_and_vectors if node.stacks_vectors(name) else shape_and_array)(name, values)

    return {name: describe(name, values) for name, values in chunk.columns.items()}


def apply_inferred_schema(table: pa.Table, schema: pa.Schema) -> Iterator[pa.Table]:
    """Cast a table from an earlier stage to the schema inferred from all tasks."""
    if table.schema != PICKLES:
        yield conformed(table, schema)
        return
    for chunk in unpickle_rows([table]):
        for field in schema:
            if isinstance(values := chunk.columns.get(field.name), ParsedColumn):
                chunk.columns[field.name] = values.convert(field.type)
        yield convert_to_schema(chunk, None, schema)


def _prefix(node: Operator) -> str:
    return f"{INFERRED_TYPES}{node.number}:"


def _publish(node: Operator, note: bytes) -> None:
    """Publish a task's types under a content hash, so that duplicates are stored only once."""
    put(_prefix(node) + blake2b(note, digest_size=8).hexdigest(), note)


@lru_cache(SCHEMAS_MAX)
def _inferred_schema(notes: tuple[bytes, ...], are_shapes: bool) -> pa.Schema:
    """Merge the schemas that tasks have inferred into one schema.

    The widest schema determines the column order.
    """
    if not (are_shapes and notes):
        schemas = sorted((pa.ipc.read_schema(pa.py_buffer(note)) for note in notes), key=_rank)
        return settle_results(schemas)
    shapes = _decode_shapes(notes)
    return _schema(_merge_shapes(sorted(shapes, key=lambda columns: _rank(_schema(columns)))))


def _decode_shapes(notes: Iterable[bytes]) -> Iterator[Shapes]:
    """Decode the structures that tasks have published.

    The ranges of a file are merged in order, so that its columns are ordered as if it were whole.
    """
    ranges: dict[bytes, dict[int, Shapes]] = {}
    for note in map(_NOTES.decode, notes):
        if isinstance(note, dict):
            yield note
        else:
            file, number, shapes = note
            ranges.setdefault(file, {})[number] = shapes
    for parts in ranges.values():
        yield _merge_shapes(parts[number] for number in sorted(parts))


def _rank(schema: pa.Schema) -> tuple[int, bytes]:
    return -len(schema), _serialize(schema)


def _serialize(schema: pa.Schema) -> bytes:
    return bytes(schema.serialize())


def _merge_shapes(batches: Iterable[Shapes]) -> dict[str, Shape]:
    """Merge the column structures from several batches, mutating those of the first batch."""
    first, *others = map(dict, batches)
    for shapes in others:
        for name, shape in shapes.items():
            first.setdefault(name, Shape()).merge(shape)
    return first


def _schema(shapes: Shapes) -> pa.Schema:
    fields = [(name, shape.type(name)) for name, shape in shapes.items()]
    return unify_schemas([pa.schema(fields or [(FILLER, pa.null())])])
