"""Support for `read(..., filename=True)`, which adds each row's file name as a column.

The column is added after the reader, so files are split, pruned and cached as they are without it.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

import pyarrow as pa

from peerdisco.client.table_ids import without_secrets
from peerdisco.dataflow.texts.byte_ranges import without_range
from peerdisco.dataflow.texts.decoding import origin_of
from peerdisco.dataset.plan.python_steps import Decode, Guess
from peerdisco.dataset.sources.deliveries import COLUMNS
from peerdisco.dataset.sources.source import Source
from peerdisco.dataset.tables.rows import Chunk
from peerdisco.dataset.tables.schemas import VALUE
from peerdisco.errors import BadQuery
from peerdisco.functions.task import task_facts
from peerdisco.spec.writing.written_output import shown
from peerdisco_common.rest.file_names import printable_name
from peerdisco_common.urls import has_scheme


def with_filename(source: Source, option: bool | str) -> Source:
    """Add a file name column to a source, raising BadQuery if that column already exists."""
    if not isinstance(option, bool | str):
        raise TypeError(f"filename must be True, or a name for the column; got {option!r:.100}")
    return with_file_column(source, option if isinstance(option, str) else "filename")


def with_file_column(
    source: Source, column: str, values: Mapping[str, str] | None = None
) -> Source:
    """Add a column that has one value for each file: its entry in `values`, or else its name."""
    field = pa.field(column, pa.string())
    decode = partial(_decode, source.read.decode, column)
    read = replace(source.read, decode=decode if values is None else partial(decode, values=values))
    if read.guess is not None:
        read = replace(read, guess=_GuessWithFilename(read.guess, field))
    if source.schema is None:
        return replace(source, read=read)
    schema = source.schema if read.schema is None else read.schema
    _check_unused(column, schema.names, source.name)
    schema = schema.append(field)
    if read.schema is None:
        return replace(source, read=read, schema=schema)
    # The source's own schema lists the columns that its reader looks for in the files.
    return replace(source, read=replace(read, schema=schema))


@dataclass(frozen=True)
class _GuessWithFilename:
    guess: Guess
    field: pa.Field

    @property
    def unseen(self) -> Collection[str]:
        return self.guess.unseen

    @property
    def declared(self) -> Collection[str]:
        return self.guess.declared

    def with_types(self, *changes: Any) -> _GuessWithFilename:
        guess: Any = self.guess
        return replace(self, guess=guess.with_types(*changes))

    def revised(self, updates: Sequence[bytes]) -> pa.Schema:
        return self.guess.revised(updates).append(self.field)


def _decode(
    decode: Decode, column: str, entries: Iterator[Any], values: Mapping[str, str] | None = None
) -> Iterator[Any]:
    file = value = ""
    for decoded in decode(entries):
        if not file:
            file = _current_file()
            key = name_in_rows(file)
            # A client of 0.11.0 knows a file by the URL that is displayed.
            value = file if values is None else values.get(key) or values[shown(key)]
        if isinstance(decoded, pa.Table):
            _check_unused(column, decoded.column_names, file)
            indices = pa.repeat(pa.scalar(0, pa.int32()), len(decoded))
            yield decoded.append_column(column, pa.DictionaryArray.from_arrays(indices, [value]))
        elif isinstance(decoded, Chunk):
            _check_unused(column, decoded.columns, file)
            columns = {**decoded.columns, column: [value] * len(decoded)}
            yield Chunk(columns, len(decoded), decoded.bare)
        else:
            row = decoded if isinstance(decoded, dict) else {VALUE: decoded}
            _check_unused(column, row, file)
            yield {**row, column: value}


def _current_file() -> str:
    """Return the name of the file being read, without credentials or `/./` markers."""
    task_facts().asked_now.add("inputs")  # The cache must know that the rows depend on the name.
    return _without_marks(task_facts().file_name())


def name_in_rows(input_name: str) -> str:
    """Return the one name by which clients, tasks and job reports know a file or any part of it."""
    return printable_name(_without_marks(origin_of(without_range(input_name))[0]))


def _without_marks(name: str) -> str:
    if has_scheme(name):
        name = without_secrets(name)
    return name.replace("/./", "/").removeprefix("./")


def _check_unused(column: str, names: Iterable[str], source: str) -> None:
    if column.lower() in map(str.lower, names):
        remedy = (
            'choose another name for the column of file names, as in read(..., filename="file")'
        )
        if column in COLUMNS:
            remedy = "not_in= needs that name for a column of its own"
        raise BadQuery(f"{source} already has a column {column!r}: {remedy}")
