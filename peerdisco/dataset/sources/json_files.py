"""The format `json`: each file holds JSON lines or a document, such as one array of objects.

The items of a document go to the readers in `json_lines.py` as if each were a line.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, BinaryIO

from peerdisco.client.cluster import Cluster
from peerdisco.dataflow.errors import BadRow
from peerdisco.dataflow.formats import text_of
from peerdisco.dataflow.reader_kinds import ReaderKind, reads
from peerdisco.dataflow.texts.decoding import origin_of, utf8
from peerdisco.dataflow.texts.json_documents import START_BYTES, DocumentItems, is_document
from peerdisco.dataflow.texts.streams import peek
from peerdisco.dataset.sources.files import File, of_each
from peerdisco.dataset.sources.source import Source


def with_documents(cluster: Cluster, source: Source, files: Sequence[File]) -> Source:
    """Let a source of JSON lines read documents too. Raises BadInput for one that is in chunks."""

    def has_document(content: BinaryIO, file: File) -> bool:
        encoding = source.encoding if isinstance(file.place, Path) else None  # chunks are UTF-8
        return isinstance(_values(content, file.name, encoding), DocumentItems)

    assert source.reader is not None
    found = of_each(cluster, list(filter(_may_be_cut, files)), has_document)
    reader = whole_json if isinstance(found, Exception) or any(found) else splittable_json
    return replace(source, reader=partial(reader, line_reader=source.reader))


def _may_be_cut(file: File) -> bool:
    """Whether this is a local file, which a job may cut, or the first of several chunks."""
    if isinstance(file.place, Path):
        return file.place.is_file()
    name, lines_before = origin_of(file.name)
    return name != file.name and not lines_before


def whole_json(
    fd: BinaryIO,
    _size: int,
    url: str,
    params: object,
    *,
    line_reader: Callable[..., Iterator[Any]],
    **options: Any,
) -> Iterator[Any]:
    """Pass the lines or the items of a file to a reader of JSON lines. Raises BadRow."""
    yield from line_reader(_values(fd, url), 0, url, params, **options)


@reads(ReaderKind.LINES)
def splittable_json(
    fd: BinaryIO, _size: int, url: str, params: object, **options: Any
) -> Iterator[Any]:
    """Like `whole_json`, but a job may cut local files at line ends."""
    return whole_json(fd, 0, url, params, **options)


def _values(file: BinaryIO, url: str, encoding: str | None = None) -> BinaryIO | DocumentItems:
    name, lines_before = origin_of(url)
    if lines_before:
        return file
    start, text = peek(utf8(text_of(file, name), encoding), START_BYTES)
    if not is_document(start):
        return text
    if name != url:
        raise BadRow(
            f"{name} is one JSON document, but was cut into chunks of lines. Store it whole with "
            "`ddfs push`; if it is a new local file, call read again. If each line is a row, pass "
            "the format 'jsonl'"
        )
    return DocumentItems(text, name)
