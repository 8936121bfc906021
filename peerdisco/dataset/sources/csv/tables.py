"""The reader of a dataset's CSV: blocks of texts, as tables with types.

At the first value that widens a column it stops giving rows, and surveys the rest. The stage then
runs once more, with the types that follow from the findings of all tasks.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, BinaryIO

import pyarrow as pa

from peerdisco.dataflow.errors import BadRow
from peerdisco.dataflow.reader_kinds import ReaderKind, reads
from peerdisco.dataflow.row_watcher import at_lines
from peerdisco.dataflow.texts.csv_rows import opened_table
from peerdisco.dataflow.texts.decoding import origin_of
from peerdisco.dataset.sources.csv.columns import Column
from peerdisco.dataset.sources.csv.doubts import Watch
from peerdisco.dataset.sources.csv.spellings import Misfits
from peerdisco.dataset.sources.csv.texts import Bad, Block, BlockParser, Header, header_of
from peerdisco.dataset.sources.csv.types import Guess, Survey
from peerdisco.dataset.tables.schemas import FILLER
from peerdisco.functions.findings import findings, report_finding
from peerdisco.functions.task import Task, this_input_name
from peerdisco.spec.running_task import RowWatcher


@reads(ReaderKind.ROWS)
def csv_tables(
    fd: BinaryIO,
    _size: int,
    url: str,
    _params: object,
    *,
    guess: Guess,
    columns: Sequence[str] | None,
    **dialect: Any,
) -> Iterator[pa.RecordBatch]:
    """Yield these columns, or all; `dialect` has options of `csv_reader`. Raises BadRow."""
    parser, fields = opened_table(BlockParser, fd, url, **dialect)
    if not fields:
        return
    file, found = origin_of(url)[0], findings(this_input_name())
    guess = guess if found is None else guess.widened(found)
    header = _known(file, header_of(fields), guess)
    present = [one for one in guess.columns if one.name in header.names]
    wanted = [one.name for one in present if columns is None or one.name in columns]
    # A record that may be skipped must be bad in every query, whichever columns that reads.
    checked = [one for one in present if parser.watcher or one.name in wanted]
    parser.tells_quotes = any(one.is_unseen for one in checked)
    survey, watch = Survey(), Watch(file, guess.delimiter, _warn)
    lines: Sequence[int] = ()
    with at_lines(url, lambda row=0: lines[row] if lines else 0):
        for block in parser.blocks(header, [one.name for one in checked] or header.names[:1]):
            values, misfits = {}, {}
            for column in checked:
                texts = block.texts[column.name].combine_chunks()
                values[column.name], misfits[column] = column.read(texts)
                if found is None and column.wider:
                    survey.add(column, texts, misfits[column], is_text=column.name in block.quoted)
                if not parser.is_output:
                    watch.add(column, texts)
            if survey:
                continue
            batch = pa.record_batch(
                {name: values[name] for name in wanted} or {FILLER: pa.nulls(len(block.lines))}
            )
            batch, lines = _without_bad_rows(batch, block, misfits, file, parser.watcher)
            if len(batch):
                yield batch
    if survey:
        assert Task.unasked is not None
        for finding in survey.findings(Task.unasked.taskid):
            report_finding(this_input_name(), finding)


def _warn(message: str) -> None:
    assert Task.unasked is not None
    Task.unasked.warn(message)


def _known(file: str, header: Header, guess: Guess) -> Header:
    """A header with the names of the source; a file may have come or changed since the sample."""
    known = {one.name.lower(): one.name for one in guess.columns}
    names = [known.get(name.lower(), name) for name in header.names]
    while len(names) > header.least and names[-1].lower() not in known:
        names.pop()
    if new := [name for name in names[: header.least] if name.lower() not in known]:
        problem = f"{file} has the column {new[0]!r:.100}, which no file had when read was called"
        if len(new) == header.least:
            raise BadRow(f"{problem}, and none of theirs: call read again")
        _warn(f"{problem}: call read again to get it")
    return Header(names, header.least)


def _without_bad_rows(
    batch: pa.RecordBatch,
    block: Block,
    misfits: Mapping[Column, Misfits],
    file: str,
    watcher: RowWatcher | None,
) -> tuple[pa.RecordBatch, Sequence[int]]:
    """Set bad rows aside in their order, and return the others with their lines. Raises BadRow."""
    blamed = {row: column for column, rows in reversed(list(misfits.items())) for row in rows}
    bad = list(block.bad)
    for row in sorted(blamed)[: None if watcher else 1]:
        record = {
            name: text or "" for name, text in block.texts.slice(row, 1).to_pylist()[0].items()
        }
        bad.append(Bad(block.lines[row], blamed[row].problem(record[blamed[row].name]), record))
    for one in sorted(bad, key=lambda one: one.line):
        if watcher is None:
            raise BadRow(f"{file}, line {one.line}: {one.problem}")
        watcher.set_aside(BadRow(one.problem), one.record, count=one.rows, file=file, line=one.line)
    if not blamed:
        return batch, block.lines
    kept = [row for row in range(len(batch)) if row not in blamed]
    return batch.take(pa.array(kept, "int64")), [block.lines[row] for row in kept]
