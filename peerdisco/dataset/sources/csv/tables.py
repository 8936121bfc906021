"""The CSV reader that dataset tasks run, which converts blocks of strings to typed tables.

If a value needs a wider type than the sample suggested, the reader stops producing rows and only
collects type information from the rest of its input. The stage then runs once more, with types that
fit the values of all tasks.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, BinaryIO

import pyarrow as pa

from peerdisco.dataflow.errors import BadRow
from peerdisco.dataflow.reader_kinds import ReaderKind, reads
from peerdisco.dataflow.row_watcher import at_lines, skipping_watcher
from peerdisco.dataflow.texts.byte_ranges import without_range
from peerdisco.dataflow.texts.csv_rows import opened_table
from peerdisco.dataflow.texts.decoding import origin_of
from peerdisco.dataset.sources.csv.ambiguity import doubt_later_values, find_rounded
from peerdisco.dataset.sources.csv.columns import Column
from peerdisco.dataset.sources.csv.extent import Extent
from peerdisco.dataset.sources.csv.nulls import NullValues
from peerdisco.dataset.sources.csv.spellings import INTEGER, TEXT, InvalidIndexes
from peerdisco.dataset.sources.csv.texts import BadRecord, Block, BlockParser, Header, build_header
from peerdisco.dataset.sources.csv.total_rows import check_last_lines
from peerdisco.dataset.sources.csv.types import Guess, TypeInference
from peerdisco.dataset.sources.doubts import describe_doubts
from peerdisco.dataset.tables.schemas import FILLER
from peerdisco.dataset.task_warnings import warn_in_task
from peerdisco.functions.findings import findings, report_finding
from peerdisco.functions.task import task_facts, this_input_name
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
    null_values: NullValues | None = None,
    extent: Extent | None = None,
    null_padding: bool = False,
    **dialect: Any,
) -> Iterator[pa.RecordBatch]:
    """Read a CSV file as typed Arrow batches with the given columns, or all if that is None.

    `dialect` contains options of `csv_reader`. Raises BadRow for an invalid row.
    """
    extent = extent or Extent()
    if extent.header_lines:
        dialect["skip"] = extent.header_lines
    parser, fields = opened_table(BlockParser, fd, url, **dialect)
    if not fields:
        return
    parser.pads_rows = null_padding
    parser.header_row = fields if "header" not in dialect else ()
    reader = TableReader(url, build_header(fields), guess, columns)
    parser.tells_quotes = any(column.is_unseen for column in reader.checked)
    names = [column.name for column in reader.checked] or reader.header.names[:1]
    blocks = parser.blocks(reader.header, names, extent.count_footer_rows(url))
    if null_values:
        blocks = (block._replace(texts=null_values.apply(block.texts)) for block in blocks)
    yield from reader.read(blocks, is_exact=parser.is_output)
    if guess.doubts_total and not parser.is_output:
        file = without_range(origin_of(url)[0])
        end = parser.tail.decode(errors="replace")
        if problem := check_last_lines(file, end, parser.delimiter):
            raise BadRow(problem)


class TableReader:
    """Converts the blocks of strings from one file to typed batches.

    Args:
        columns: The columns to return, or None for all columns.
        unit: What error messages call the place of a row.

    Attributes:
        header: The file's header, with the names that the source uses for its columns.
        checked: The columns that each block must contain.
        reads_all: Whether the query uses every column of the file.
    """

    def __init__(
        self,
        url: str,
        header: Header,
        guess: Guess,
        columns: Sequence[str] | None,
        unit: str = "line",
    ) -> None:
        self._url = url
        self._file = origin_of(url)[0]
        self._unit = unit
        self._watcher = skipping_watcher()
        updates = findings(this_input_name())
        self._may_widen = updates is None
        self._guess = guess if updates is None else guess.widen(updates)
        self.header = _match_header(without_range(self._file), header, self._guess, columns)
        names = frozenset(self.header.names)
        present = [column for column in self._guess.columns if column.name in names]
        wanted = names if columns is None else frozenset(columns)
        self._wanted = [column.name for column in present if column.name in wanted]
        # If bad records are skipped, check all columns, so that every query skips the same rows.
        self.checked = [column for column in present if column.name in wanted or self._watcher]
        self._watched = {
            column
            for column in present
            if column.is_watched and not (guess.is_mark_declared and column.spelling.mark)
        }
        self._may_round = {column for column in present if column.may_round}
        self.reads_all = len(self._wanted) == len(present)

    def read(self, blocks: Iterator[Block], *, is_exact: bool = False) -> Iterator[pa.RecordBatch]:
        """Convert blocks of strings to typed record batches.

        If `is_exact` is set, the file is exact CSV, as datasets write it, and is not checked for
        ambiguous values. Raises BadRow for an invalid row.
        """
        inference = TypeInference()
        lines: Sequence[int] = ()
        with at_lines(self._url, lambda row=0: lines[row] if lines else 0):
            for block in blocks:
                values = {}
                invalid = {}
                for column in self.checked:
                    strings = block.texts[column.name].combine_chunks()
                    values[column.name], invalid[column] = column.read(strings)
                    strings = column.without_currency(strings)
                    if self._may_widen and column.wider:
                        is_text = column.name in block.quoted
                        inference.add(column, strings, invalid[column], is_text=is_text)
                    if not is_exact and column.name in self._wanted:
                        self._check(column, strings)
                if inference:
                    continue
                wanted = {name: values[name] for name in self._wanted}
                batch = pa.record_batch(wanted or {FILLER: pa.nulls(len(block.lines))})
                batch, lines = _remove_bad_rows(
                    batch, block, invalid, self._file, self._unit, self._watcher
                )
                if len(batch):
                    yield batch
        if inference:
            for update in inference.findings(task_facts().taskid):
                report_finding(this_input_name(), update)

    def _check(self, column: Column, strings: pa.Array) -> None:
        """Raise BadRow if a block leaves a column undecided, and warn once of rounded numbers."""
        is_text = column.spelling == TEXT
        # The first block with more than plain integers reveals a format.
        if column in self._watched and (is_text or INTEGER.read(strings)[1]):
            self._watched -= set() if is_text else {column}
            is_start = not origin_of(self._url)[1] and without_range(self._url) == self._url
            if doubt := doubt_later_values(
                column, strings, self._guess.delimiter, is_start=is_start
            ):
                raise BadRow(f"{without_range(self._file)}: {describe_doubts([doubt])}")
        if column in self._may_round and (rounded := find_rounded(column, strings)):
            self._may_round.remove(column)
            warn_in_task(
                f"the column {column.name!r} is read as {column.kind}, but {rounded!r:.100} has "
                "more digits than that type holds. To keep them, name a decimal type or str in "
                "schema="
            )


def _match_header(file: str, header: Header, guess: Guess, wanted: Sequence[str] | None) -> Header:
    """Match a file's header to the source's columns, warning about any new column.

    The file may have been added or changed since the sample was taken. Raises BadRow if a new
    column may have replaced a `wanted` one.
    """
    known = {column.name.lower(): column.name for column in guess.columns}
    names = [known.get(name.lower(), name) for name in header.names]
    while len(names) > header.least and names[-1].lower() not in known:
        names.pop()
    new = [name for name in names[: header.least] if name.lower() not in known]
    if new:
        problem = f"{file} has the column {new[0]!r:.100}, which no file had when read was called"
        if len(new) == header.least:
            raise BadRow(
                f"{problem}, and the file has none of the earlier columns: call read again"
            )
        for name in known.values() if wanted is None else wanted:
            if name not in names:
                raise BadRow(f"{problem}, and the file lacks {name!r}: call read again")
        warn_in_task(f"{problem}: call read again to get it")
    return Header(names, header.least)


def _remove_bad_rows(
    batch: pa.RecordBatch,
    block: Block,
    invalid: Mapping[Column, InvalidIndexes],
    file: str,
    unit: str,
    watcher: RowWatcher | None,
) -> tuple[pa.RecordBatch, Sequence[int]]:
    """Report a batch's bad rows in file order, and return the good rows and their line numbers.

    Raises BadRow if the job does not allow bad records.
    """
    blamed = {row: column for column, rows in reversed(list(invalid.items())) for row in rows}
    bad = list(block.bad)
    for row in sorted(blamed)[: None if watcher else 1]:
        record = {
            name: text or "" for name, text in block.texts.slice(row, 1).to_pylist()[0].items()
        }
        bad.append(
            BadRecord(block.lines[row], blamed[row].problem(record[blamed[row].name]), record)
        )
    for bad_row in sorted(bad, key=lambda bad_row: bad_row.line):
        if watcher is None:
            raise BadRow(f"{file}, {unit} {bad_row.line}: {bad_row.problem}")
        watcher.set_aside(
            BadRow(bad_row.problem),
            bad_row.record,
            count=bad_row.rows,
            file=file,
            line=bad_row.line,
        )
    if not blamed:
        return batch, block.lines
    kept = [row for row in range(len(batch)) if row not in blamed]
    return batch.take(pa.array(kept, "int64")), [block.lines[row] for row in kept]
