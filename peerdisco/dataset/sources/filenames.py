"""Support for `read(..., filename=True)`, which adds each row's file name as a column.

The column is added after the reader, so files are split, pruned and cached as they are without it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

import pyarrow as pa

from peerdisco.dataset.plan.python_steps import Decode, Guess
from peerdisco.dataset.sources.source import Source
from peerdisco.dataset.tables.rows import Chunk
from peerdisco.dataset.tables.schemas import VALUE
from peerdisco.errors import BadQuery
from peerdisco.functions.task import Task
from peerdisco.spec.writing.written_output import shown
from peerdisco_common.urls import has_scheme


def with_filename(source: Source, option: bool | str) -> Source:
    """Add a file name column to a source, raising BadQuery if that column already exists."""
    if not isinstance(option, bool | str):
        raise TypeError(f"filename must be True, or a name for the column; got {option!r:.100}")
    column = option if isinstance(option, str) else "filename"
    field = pa.field(column, pa.string())
    read = replace(source.read, decode=partial(_decode, source.read.decode, column))
    if read.guess is not None:
        read = replace(read, guess=_GuessWithFilename(read.guess, field))
    if source.schema is None:
        return replace(source, read=read)
    _check_unused(column, source.schema.names, source.name)
    schema = source.schema.append(field)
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

    def revised(self, updates: Sequence[bytes]) -> pa.Schema:
        return self.guess.revised(updates).append(self.field)


def _decode(decode: Decode, column: str, entries: Iterator[Any]) -> Iterator[Any]:
    file = ""
    for decoded in decode(entries):
        file = file or _current_file()
        if isinstance(decoded, pa.Table):
            _check_unused(column, decoded.column_names, file)
            indices = pa.repeat(pa.scalar(0, pa.int32()), len(decoded))
            yield decoded.append_column(column, pa.DictionaryArray.from_arrays(indices, [file]))
        elif isinstance(decoded, Chunk):
            _check_unused(column, decoded.columns, file)
            columns = {**decoded.columns, column: [file] * len(decoded)}
            yield Chunk(columns, len(decoded), decoded.bare)
        else:
            row = decoded if isinstance(decoded, dict) else {VALUE: decoded}
            _check_unused(column, row, file)
            yield {**row, column: file}


def _current_file() -> str:
    """Return the name of the file being read, without credentials or `/./` markers."""
    assert Task.unasked is not None
    Task.unasked.asked_now.add("inputs")  # The cache must know that the rows depend on the name.
    name = Task.unasked.file_name()
    if has_scheme(name):
        name = shown(name)
    return name.replace("/./", "/").removeprefix("./")


def _check_unused(column: str, names: Iterable[str], source: str) -> None:
    if column.lower() in map(str.lower, names):
        raise BadQuery(
            f"{source} already has a column {column!r}: choose another name for the column of "
            'file names, as in read(..., filename="source_file")'
        )
