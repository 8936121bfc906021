"""Shell commands as the map and the reduce of a job.

A command reads lines from its standard input and writes lines to its standard output. Up to the
first tab a line is its key, by which the output of a map is partitioned and sorted for the reduce.
The last command's lines are the result: a compressed text.

Workers use `line_keys` and `sortable_lines`, so that the records of a function are partitioned and
sorted as the lines that a reduce command reads.
"""

import io
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextvars import ContextVar
from dataclasses import dataclass
from functools import partial
from itertools import islice
from typing import Any, BinaryIO

from peerdisco.dataflow.errors import BadRecord, UnreadableKind
from peerdisco.dataflow.formats import ReadOptions, identify, identify_content
from peerdisco.dataflow.record_stream import Batch
from peerdisco.dataflow.texts.byte_ranges import without_range
from peerdisco.dataflow.texts.decoding import origin_of, utf8
from peerdisco.dataflow.texts.lines import FRAME_BYTES, LinesWriter
from peerdisco.functions.ready import nop_map
from peerdisco.spec.job_options import BYTES, is_total
from peerdisco.spec.running_task import RUNNING
from peerdisco.util import iskv

BLOCK_BYTES = 1 << 16
BLOCK_LINES = 1024
INPUT_VARIABLE = "PEERDISCO_INPUT"

_BYTE_ORDER = bytes(range(10))
_KEY_ORDER = b"\t" + bytes(range(9))
_TO_SORTABLE = bytes.maketrans(_KEY_ORDER, _BYTE_ORDER)
"""Makes the tab the lowest byte, so that lines sort by their keys first."""
_FROM_SORTABLE = bytes.maketrans(_BYTE_ORDER, _KEY_ORDER)
_mapped_file = ContextVar("mapped_file", default="")
"""The file that a map command reads. It is no argument, because subclasses override `output`."""

type Record = tuple[str, str | None]
"""A line; without a tab it has no value. Invalid UTF-8 is kept by `surrogateescape`."""


@dataclass(frozen=True, slots=True)
class Command:
    """A shell command that serves as the `map` or `reduce` function of a job.

    The command runs once for each task, or for each file with `group_files`, in a directory that
    contains only the job's `required_files`. It reads records from standard input and writes
    records to standard output.

    Attributes:
        line: The command line, which is run with `sh -c`.
        ok_exit: The exit codes that mean success. Any other exit code of the line, or of a command
            in one of its pipes, fails the task. A `grep` that finds no match has not failed.
    """

    line: str
    ok_exit: tuple[int, ...] = (0,)

    def output(self, blocks: Iterator[bytes], *, raw: bool = False) -> Iterator[Record]:
        """Pipe `blocks` through the command, and yield the records that the command prints.

        With `raw=True`, the command runs in the C locale, so that it accepts bytes in any encoding.
        """
        variables = {"LC_ALL": "C"} if raw else {}
        if file := _mapped_file.get():
            variables[INPUT_VARIABLE] = file
        return records(RUNNING.pipe(self.line, blocks, self.ok_exit, variables))


class MapCommand:
    """A `map_reader` that pipes an input file through a shell command and yields the output."""

    def __init__(self, command: Command, *, raw: bool = False) -> None:
        self._command = command
        self._raw = raw

    @property
    def line(self) -> str:
        return self._command.line

    def __call__(self, file: BinaryIO, size: int, url: str) -> Iterator[Record]:
        del size
        _mapped_file.set(origin_of(without_range(url))[0])
        try:
            yield from self._command.output(_text(file, url, raw=self._raw), raw=self._raw)
        finally:
            _mapped_file.set("")


class ReduceCommand:
    """A `reduce` function that pipes sorted records through a shell command.

    The records must be in the format that `sortable_lines` produces.
    """

    def __init__(self, command: Command, *, raw: bool = False) -> None:
        self._command = command
        self._raw = raw

    def __call__(self, pairs: Iterable[Any], params: Any) -> Iterator[Record]:
        del params
        blocks = _blocks(line + b"\n" for line, _ in pairs)
        lines = (block.translate(_FROM_SORTABLE) for block in blocks)
        return self._command.output(lines, raw=self._raw)


def sortable_lines(batch: Batch) -> Batch:
    """Convert a batch's records to lines of text that sort by key and then by value."""
    pairs = zip(batch.keys, batch.values, strict=True)
    lines = [_line(pair)[:-1].translate(_TO_SORTABLE) for pair in pairs]
    return Batch(lines, [None] * len(lines), batch.counts)


def line_keys(keys: Sequence[Any]) -> list[str]:
    """Convert keys to their text form, so that 1 and "1" are the same key."""
    return [
        key
        if type(key) is str and key.isprintable()
        else _record(_decoded([_bytes(key)]).removesuffix("\n"))[0]
        for key in keys
    ]


def command_functions(functions: Mapping[str, Any]) -> dict[str, Any]:
    """Return the job options that run a job's `map` and `reduce` shell commands."""
    options: dict[str, Any] = {}
    mapping, reducing = functions.get("map"), functions.get("reduce")
    raw = functions.get("encoding") == BYTES
    if isinstance(mapping, Command):
        options |= {"map": nop_map, "map_reader": MapCommand(mapping, raw=raw)}
        if reducing is None and not is_total(functions.get("sort")):
            options["map_output_stream"] = (text_output_stream,)
    if isinstance(reducing, Command):
        options |= {
            "reduce": ReduceCommand(reducing, raw=raw),
            "reduce_output_stream": (text_output_stream,),
            "sort": True,
        }
        if mapping is None:
            options["reduce_reader"] = partial(text_reader, raw=raw)
    return options


def feeds_command(reader: Any) -> bool:
    """Return True if `reader` reads the input for a shell command."""
    return isinstance(reader, MapCommand) or getattr(reader, "func", reader) is text_reader


def text_reader(file: BinaryIO, size: int, url: str, *, raw: bool = False) -> Iterator[Record]:
    """Yield each line of a file as a key and a value, split at the first tab."""
    del size
    return records(_text(file, url, raw=raw))


def _text(file: BinaryIO, name: str, *, raw: bool) -> Iterator[bytes]:
    """Read an input file as blocks of bytes to pipe into a shell command.

    Text is converted to UTF-8 unless `raw` is set. A file of records becomes one line per record.
    """
    if isinstance(file, io.StringIO):  # a `raw://` input of a job that reads bytes
        file = io.BytesIO(file.getvalue().encode())
    given = file
    try:
        form, file = identify(file) if raw else identify_content(file, name)
        if not (raw or form.has_records):
            file = form.text(file, ReadOptions(name=name))
    except UnreadableKind:  # an archive or a Parquet file, for a command such as `tar -xO`
        if not given.seekable():
            raise
        given.seek(0)
        return _text(given, name, raw=True)
    if form.has_records:
        stored = form.records(file, ReadOptions(trusted=True))
        return _blocks(_line(record if iskv(record) else (record, None)) for record in stored)
    blocks = iter(partial((file if raw else utf8(file, name=name)).read, BLOCK_BYTES), b"")
    return blocks if raw else _with_plain_ends(blocks)


def _blocks(lines: Iterator[bytes]) -> Iterator[bytes]:
    return iter(lambda: b"".join(islice(lines, BLOCK_LINES)), b"")


def _with_plain_ends(blocks: Iterable[bytes]) -> Iterator[bytes]:
    r"""Convert `\r\n` line endings to `\n`, and add a final newline if it is missing.

    The shell's `read` command would drop a last line without a newline.

    No block is empty: that would end a command's input.
    """
    held, is_ended = b"", True
    for block in blocks:
        text, is_ended = held + block, block.endswith(b"\n")
        held = b"\r" if text.endswith(b"\r") else b""
        if text := text.removesuffix(held):
            yield text.replace(b"\r\n", b"\n")
    if not is_ended:
        yield b"\n"


def records(blocks: Iterable[bytes]) -> Iterator[Record]:
    """Split blocks of text into lines, and yield each line as a `(key, value)` record."""
    unfinished: list[bytes] = []
    for block in blocks:
        lines, newline, rest = block.rpartition(b"\n")
        if newline:
            yield from map(_record, _decoded((*unfinished, lines)).split("\n"))
            unfinished = []
        unfinished.append(rest)
    if last := _decoded(unfinished):
        yield _record(last)


def text_output_stream(stream: BinaryIO, label: int, url: str) -> TextStream:
    """Return a stream that writes records as compressed, tab-separated lines of text."""
    del label, url
    return TextStream(stream)


class TextStream:
    """An output stream that writes each record as one line of text."""

    def __init__(self, stream: BinaryIO) -> None:
        self._writer = LinesWriter(stream)
        self._lines: list[bytes] = []
        self._bytes = 0

    def add(self, key: Any, value: Any) -> None:
        line = _line((key, value))
        self._lines.append(line)
        self._bytes += len(line)
        if self._bytes >= FRAME_BYTES:
            self._flush()

    def close(self) -> None:
        self._flush()
        self._writer.close()

    def _flush(self) -> None:
        if self._lines:
            self._writer.write(b"".join(self._lines))
            self._lines, self._bytes = [], 0


def _decoded(parts: Iterable[bytes]) -> str:
    return b"".join(parts).decode(errors="surrogateescape")


def _record(line: str) -> Record:
    key, tab, value = line.partition("\t")
    return key, value if tab else None


def _line(pair: tuple[Any, Any]) -> bytes:
    """Format a record as a line with a newline. Raises BadRecord if it would be several lines."""
    key, value = pair
    line = _bytes(key) if value is None else _bytes(key) + b"\t" + _bytes(value)
    end = line.find(b"\n")
    if end < 0:
        return line + b"\n"
    if end < len(line) - 1:
        raise BadRecord(
            f"the record {pair!r:.100} has a line end within it, so a command would read it as "
            "several lines: strip or escape the line end where the record is created"
        )
    return line


def _bytes(value: Any) -> bytes:
    return value if isinstance(value, bytes) else str(value).encode(errors="surrogateescape")
