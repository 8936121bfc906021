"""Readers for the `json` format, in which a file holds JSON lines or one JSON document.

The items of a document go to the readers in `json_lines.py` as if each were a line.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Any, BinaryIO, cast

from peerdisco.client.cluster import Cluster
from peerdisco.client.resolve import LazyCluster, Peer
from peerdisco.dataflow.errors import BadRow
from peerdisco.dataflow.formats import text_of
from peerdisco.dataflow.reader_kinds import ReaderKind, reads
from peerdisco.dataflow.texts.byte_ranges import without_range
from peerdisco.dataflow.texts.decoding import origin_of, utf8
from peerdisco.dataflow.texts.json_documents import DocumentItems, is_document, peek_start
from peerdisco.dataset.sources.files import File, inspect_files
from peerdisco.dataset.sources.long_decimals import LongDecimals
from peerdisco.dataset.sources.source import Source
from peerdisco.functions.readers import json_reader

SAMPLE_ROWS = 200
"""The number of rows that `sample_rows` reads."""


def with_documents(cluster: Cluster, source: Source, files: Sequence[File]) -> Source:
    """Extend a JSON lines source to also read whole JSON documents, such as arrays.

    Raises BadInput if a document was stored in several chunks.
    """

    def has_document(content: BinaryIO, file: File) -> bool:
        encoding = source.encoding if isinstance(file.place, Path) else None  # chunks are UTF-8
        return isinstance(_values(content, file.name, encoding), DocumentItems)

    assert source.reader is not None
    documents = inspect_files(cluster, list(filter(_may_be_cut, files)), has_document)
    reader = whole_json if isinstance(documents, Exception) or any(documents) else splittable_json
    return replace(source, reader=partial(reader, line_reader=source.reader))


def sample_rows(peer: Peer, file: File, encoding: str | None) -> list[Any]:
    """Return the first rows of a JSON file, or as many of them as this machine can read."""
    rows: list[Any] = []
    # The job reports a damaged or missing file, and fsspec's exceptions have no common base class.
    with suppress(Exception), file.open(LazyCluster(peer)) as content:
        encoding = encoding if isinstance(file.place, Path) else None  # chunks are UTF-8
        values = _values(cast("BinaryIO", content), file.name, encoding)
        rows.extend(islice(json_reader(cast("BinaryIO", values)), SAMPLE_ROWS))
    return rows


def _may_be_cut(file: File) -> bool:
    """Return True if a job might read the start of this file separately from the rest.

    This applies to a local file, which a job may split, and to the first chunk of a file.
    """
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
    long_decimals: LongDecimals | None = None,
    **options: Any,
) -> Iterator[Any]:
    """Read a JSON file by passing its lines or array items to a JSON lines reader."""
    values = _values(fd, url)
    if long_decimals is None:
        yield from line_reader(values, 0, url, params, **options)
    else:
        yield from long_decimals.read(line_reader, cast("BinaryIO", values), url, params)


@reads(ReaderKind.LINES)
def splittable_json(
    fd: BinaryIO, _size: int, url: str, params: object, **options: Any
) -> Iterator[Any]:
    """Read a JSON file like `whole_json`, but allow the job to split files between lines."""
    return whole_json(fd, 0, url, params, **options)


def _values(file: BinaryIO, url: str, encoding: str | None = None) -> BinaryIO | DocumentItems:
    name, lines_before = origin_of(url)
    if lines_before or without_range(url) != url:
        return file
    start, text = peek_start(utf8(text_of(file, name), encoding))
    if not is_document(start):
        return text
    if name != url:
        raise BadRow(
            f"{name} is one JSON document, but was cut into chunks of lines. Store it whole with "
            "`ddfs push`; if it is a new local file, call read again. If each line is a row, pass "
            "the format 'jsonl'"
        )
    return DocumentItems(text, name)
