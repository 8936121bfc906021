"""The source of CSV files: their dialect, columns and types, from a sample on the client."""

from __future__ import annotations

import io
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import islice
from typing import Any

import pyarrow as pa

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadInput
from peerdisco.client.warnings import warn
from peerdisco.dataflow.errors import BadRow
from peerdisco.dataflow.formats import text_of, unpacked
from peerdisco.dataflow.reader_kinds import Dialect
from peerdisco.dataflow.texts.csv_parts import Layout
from peerdisco.dataflow.texts.csv_rows import DELIMITERS, TableParser
from peerdisco.dataflow.texts.decoding import origin_of, utf8
from peerdisco.dataflow.texts.lines import START_BYTES_MAX
from peerdisco.dataset import csv_types, decoding
from peerdisco.dataset.csv_tables import csv_tables
from peerdisco.dataset.declared import (
    Columns,
    arrow_type,
    check_declared,
)
from peerdisco.dataset.files import File, of_each
from peerdisco.dataset.python_steps import Read
from peerdisco.dataset.schemas import unified
from peerdisco.dataset.sources import Source
from peerdisco.spec.written_output import is_part

SAMPLE_BYTES, SAMPLE_ROWS, FILE_ROWS_MIN = 2 << 20, 20_000, 5
"""The types of CSV are guessed from so much, which is divided among the files."""

DOUBTS_MAX = 3
"""The most warnings about the files of one source."""

_TOTAL = re.compile(r'"?((grand )?total|sum|summe|gesamt):?"?[,;\t|]', re.IGNORECASE)


@dataclass(frozen=True)
class _Sample:
    file: str
    dialect: tuple[str, int]
    names: Sequence[str]
    rows: Sequence[Sequence[str]]
    doubts: Sequence[str]


def csv_source(
    cluster: Cluster,
    source: Source,
    files: Sequence[File],
    declared: Columns,
    options: Mapping[str, Any],
) -> Source:
    """Give a source the reader and the columns of its CSV files. Raises BadInput and BadQuery."""
    firsts = [file for file in files if not origin_of(file.name)[1]]
    found = of_each(cluster, firsts, partial(_sample, source.encoding, options, len(firsts)))
    if isinstance(found, Exception):
        raise BadInput(
            f"cannot read {source.name} on this machine, to find its columns: {found}"
        ) from found
    samples = list(filter(None, found))
    dialects = {one.dialect: one.file for one in reversed(samples)}
    if len(dialects) > 1:
        raise BadInput(
            " and ".join(
                f"{file} has the delimiter {delimiter!r} and its header in line {skip + 1}"
                for (delimiter, skip), file in islice(dialects.items(), 2)
            )
            + ": read them one by one, and join them with union"
        )
    for doubt in islice((doubt for one in samples for doubt in one.doubts), DOUBTS_MAX):
        warn(doubt)
    texts: dict[str, list[str]] = {}
    for one in samples:
        for place, name in enumerate(one.names):
            texts.setdefault(name, []).extend(row[place] for row in one.rows)
    check_declared(source.name, declared, list(texts))
    kinds = {n: csv_types.named(str(kind)) or arrow_type(n, kind) for n, kind in declared.items()}
    delimiter, skip = next(iter(dialects), (",", 0))
    spellings = csv_types.guessed(texts or dict.fromkeys(kinds, ()), delimiter, kinds, warn)
    has_rows = any(texts.values())
    fields = {
        csv_types.column_name(name): one.kind if has_rows or name in kinds else pa.null()
        for name, one in spellings.items()
    }
    schema, dialect = (
        unified([pa.schema(fields)] if fields else []),
        {**options, "delimiter": delimiter, "skip": skip},
    )
    read = Read(decoding.tables, False, schema, [one.name for one in spellings.values()])
    reader = partial(csv_tables, spellings=spellings, **dialect)
    return replace(source, read=read, reader=reader, schema=schema, selects=True)


def _sample(
    encoding: str | None, options: Mapping[str, Any], count: int, content: Any, file: File
) -> _Sample | None:
    """Read the header and the first rows of one of `count` files; None if it is empty."""
    name, size = origin_of(file.name)[0], max(START_BYTES_MAX, SAMPLE_BYTES // count)
    form, content = unpacked(content, name)
    data = utf8(text_of(content, name), encoding or None, stored=form.is_chunk).read(size)
    is_cut = len(data) == size
    try:
        text = (data[: max(map(data.rfind, b"\r\n")) + 1] if is_cut else data).decode()
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        raise BadRow(
            f"{name}, line {line}: not valid UTF-8. Pass its encoding, as in encoding='cp1252'"
        ) from None
    delimiter, skip, quoting = options.get("delimiter"), options.get("skip"), options.get("quoting")
    doubts: list[str] = []
    if is_part(name.rpartition("/")[2]):
        delimiter, skip = ",", 0
    elif delimiter is None or skip is None:
        layout = Layout(data[:START_BYTES_MAX], Dialect(delimiter, None, quoting is not False))
        delimiter = layout.delimiter if layout.delimiter in DELIMITERS else delimiter
        if skip is None and "header" not in options:
            top = Layout(data[:START_BYTES_MAX], Dialect(delimiter, 0, quoting is not False))
            layout = top if layout.notes and top.begins_widest() else layout
            skip = _title_lines(name, layout, text, doubts)
    parser = TableParser(name, lines := list(io.StringIO(text, newline="")), quoting)
    if not parser.begin(skip or 0, delimiter):
        return None
    names = list(options.get("header") or parser.columns())
    rows = list(
        islice(parser.parser(lines[parser.passed :]), max(FILE_ROWS_MIN, SAMPLE_ROWS // count))
    )
    whole = _whole(rows[:-1] if is_cut else rows, len(names))
    if not is_cut and len(rows) > 1 and _TOTAL.match(last := text.rstrip().rpartition("\n")[2]):
        doubts.append(
            f"{name}: the last row, {last!r:.60}, counts as data; filter it out if it is a total"
        )
    return _Sample(name, (parser.delimiter, skip or 0), names, list(whole), doubts)


def _title_lines(name: str, layout: Layout, text: str, doubts: list[str]) -> int:
    if not layout.has_header()[0]:
        raise BadRow(
            f"{name} seems to have no header, since its first row has numbers: pass the names of "
            f"its columns as header=[...], or skip={layout.notes} if that row is the header"
        )
    if layout.notes:
        doubts.append(
            f"{name}: the header is taken from line {layout.notes + 1}, below "
            f"{text.strip().splitlines()[0]!r:.60}; pass skip={layout.notes} to confirm that"
        )
    return layout.notes


def _whole(rows: Iterable[Sequence[str]], width: int) -> Iterator[Sequence[str]]:
    return (row for row in rows if len(row) >= width and not any(row[width:]))
