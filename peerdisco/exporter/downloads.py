"""Streams a download to the node, using the writers of `Records.save` and no temporary file."""

import csv
import io
import sys
from codecs import BOM_UTF8
from collections.abc import Callable
from itertools import islice
from typing import TYPE_CHECKING, BinaryIO, cast

from peerdisco.dataflow import formats
from peerdisco.dataflow.errors import BadRecord
from peerdisco.dataflow.texts.streams import join_blocks
from peerdisco.dataflow.writing.content import Content, write_parquet, write_text
from peerdisco.dataflow.writing.formulas import Formulas
from peerdisco.dataflow.writing.texts import TextWriter
from peerdisco.exporter import contents
from peerdisco.exporter.batches import write_redacted
from peerdisco.exporter.link import Link, Sources
from peerdisco.spec.messages.export_messages import Export, ExportPiece
from peerdisco.spec.writing.written_output import PARQUET

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer

PIECE_BYTES = 1 << 20
"""The size of a sent piece. A smaller download can fail with a message before it starts."""


def download(export: Export, sources: Sources, link: Link) -> None:
    """Write a download, and send it in pieces. Raises the errors of `dataflow`, and ImportError."""
    if export.is_batch:
        sink = _Sink(link.send, "")
        write_redacted(sources.open(0)[1], cast("BinaryIO", sink))
        sink.finish()
        return
    stored = contents.first_format(sources)
    is_parquet = stored is formats.PARQUET
    is_one_parquet = is_parquet and export.sources == 1 and not export.is_converted
    is_table = not is_one_parquet and contents.is_table(export, sources, stored)
    wants_whole_csv = export.form == "csv" and not export.columns
    if not is_table and wants_whole_csv and contents.is_written_csv(export):
        sink = _Sink(link.send, "csv")
        _write_without_formulas(join_blocks(contents.text_blocks(export, sources)), sink)
    elif not is_table:
        if export.form or export.columns:
            raise BadRecord(
                "the file contains neither records nor Parquet: leave out `format` and `columns`"
            )
        sink = _Sink(link.send, "")
        for block in contents.text_blocks(export, sources):
            sink.write(block)
    else:
        form = export.form or (PARQUET if is_parquet else "csv")
        sink = _Sink(link.send, form)
        _write(_content(export, sources), form, cast("BinaryIO", sink))
    sink.finish()


def _content(export: Export, sources: Sources) -> Content:
    if not export.parts:
        return contents.content(export, sources)
    from peerdisco.exporter.parts import PartsTable  # it needs pyarrow

    return PartsTable(export, sources).content(contents.BATCH_ROWS)


def _write(content: Content, form: str, file: BinaryIO) -> None:
    if form == PARQUET:
        _write_parquet(content, file)
        return
    if form == "csv":
        file.write(BOM_UTF8)  # without it Excel assumes a code page
    writer = TextWriter(form, lambda: file, Formulas(as_text=True))
    writer.errors = "backslashreplace"
    write_text(content, writer)


def _write_without_formulas(stored: BinaryIO, sink: _Sink) -> None:
    """Copy stored CSV, escaping the cells that a spreadsheet would run as formulas."""
    csv.field_size_limit(sys.maxsize)
    formulas = Formulas(as_text=True)
    line = io.StringIO()
    writer = csv.writer(line)
    sink.write(BOM_UTF8)
    for row in csv.reader(io.TextIOWrapper(stored, "utf-8", "backslashreplace", newline="")):
        writer.writerow(formulas.checked(row))
        sink.write(line.getvalue().encode())
        line.seek(0)
        line.truncate()


def _write_parquet(content: Content, file: BinaryIO) -> None:
    """Write Parquet in two passes. The first finds the column types, and sends nothing."""
    from peerdisco.dataflow.writing.parquet import ParquetWriter

    trial = ParquetWriter(lambda: cast("BinaryIO", _Sink(lambda _: None, "")))
    try:
        write_parquet(content, trial)
    except BadRecord as error:
        raise BadRecord(f"{error}. CSV and JSON lines take values of any type") from error
    files = iter([file])

    def only_file() -> BinaryIO:
        for unused_file in islice(files, 1):
            return unused_file
        raise BadRecord(
            "the column types differ between rows, so the data cannot be written as one Parquet "
            "file: choose CSV or JSON lines"
        )

    write_parquet(content, ParquetWriter(only_file, shape=trial.shape))


class _Sink(io.RawIOBase):
    """A file that streams what is written to it as the pieces of a download.

    Only `finish` completes the download, and `close` does not.
    """

    def __init__(self, send: Callable[[ExportPiece], None], form: str) -> None:
        self._send = send
        self._form = form
        self._held = bytearray()
        self._size = 0

    def writable(self) -> bool:
        return True

    def tell(self) -> int:
        return self._size

    def write(self, data: ReadableBuffer, /) -> int:
        view = memoryview(data).cast("B")
        for start in range(0, len(view), PIECE_BYTES):
            self._held += view[start : start + PIECE_BYTES]
            if len(self._held) >= PIECE_BYTES:
                self._send(ExportPiece(bytes(self._held), self._form))
                self._held.clear()
        self._size += len(view)
        return len(view)

    def finish(self) -> None:
        self._send(ExportPiece(bytes(self._held), self._form, is_last=True))
