"""Shell commands as the map and the reduce of a job.

A command reads lines from its standard input and writes lines to its standard output. Up to the
first tab a line is its key, by which the output of a map is partitioned and sorted for the reduce.
The last command's lines are the result: a compressed text.
"""

from __future__ import annotations

import io
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import partial
from itertools import islice
from typing import Any, BinaryIO

from peerdisco.dataflow.errors import BadRecord
from peerdisco.dataflow.formats import ReadOptions, identify
from peerdisco.dataflow.texts.decoding import utf8
from peerdisco.dataflow.texts.lines import FRAME_BYTES, LinesWriter
from peerdisco.functions.ready import nop_map
from peerdisco.functions.task import Task
from peerdisco.job_options import BYTES

BLOCK_BYTES = 1 << 16
BLOCK_LINES = 1024

Record = tuple[str, str | None]
"""A line; without a tab it has no value. Invalid UTF-8 is kept by `surrogateescape`."""


@dataclass(frozen=True, slots=True)
class Command:
    """A shell command, to be the `map` or the `reduce` of a job.

    It runs once for each task, in an empty directory with the job's `required_files`.

    Attributes:
        line: For `sh -c`.
        ok_exit: Exit codes that mean success; with any other the task fails.
    """

    line: str
    ok_exit: tuple[int, ...] = (0,)

    def output(self, blocks: Iterator[bytes]) -> Iterator[Record]:
        """What it writes when it reads these bytes, as records."""
        return records(Task.pipe(self.line, blocks, self.ok_exit))


class MapCommand:
    """A `map_reader` whose entries are the records that a command makes of a text."""

    def __init__(self, command: Command, *, raw: bool = False) -> None:
        self._command = command
        self._raw = raw

    def __call__(self, file: BinaryIO, size: int, url: str) -> Iterator[Record]:
        del size, url
        return self._command.output(_text(file, raw=self._raw))


class ReduceCommand:
    """A `reduce` that gives its records to a command, a line for each."""

    def __init__(self, command: Command) -> None:
        self._command = command

    def __call__(self, pairs: Iterable[Any], params: Any) -> Iterator[Record]:
        """The records that the command writes."""
        del params
        return self._command.output(_blocks(map(_line, pairs)))


def command_functions(functions: Mapping[str, Any]) -> dict[str, Any]:
    """The functions and settings that implement a job's commands, by name."""
    found: dict[str, Any] = {}
    mapping, reducing = functions.get("map"), functions.get("reduce")
    raw = functions.get("encoding") == BYTES
    if isinstance(mapping, Command):
        found |= {"map": nop_map, "map_reader": MapCommand(mapping, raw=raw)}
        if reducing is None:
            found["map_output_stream"] = (text_output_stream,)
    if isinstance(reducing, Command):
        found |= {
            "reduce": ReduceCommand(reducing),
            "reduce_output_stream": (text_output_stream,),
            "sort": True,
        }
        if mapping is None:
            found["reduce_reader"] = partial(text_reader, raw=raw)
    return found


def text_reader(file: BinaryIO, size: int, url: str, *, raw: bool = False) -> Iterator[Record]:
    """A reader of lines as records: what is before the first tab, and what follows it."""
    del size, url
    return records(_text(file, raw=raw))


def _text(file: BinaryIO, *, raw: bool) -> Iterator[bytes]:
    """The lines of an input in blocks: of a text as UTF-8 unless `raw`, or one for each record."""
    if isinstance(file, io.StringIO):  # a `raw://` input of a job that reads bytes
        file = io.BytesIO(file.getvalue().encode())
    form, file = identify(file)
    if form.has_records:
        found = form.records(file, ReadOptions(trusted=True))
        return _blocks(_line(one if _is_pair(one) else (one, None)) for one in found)
    blocks = iter(partial((file if raw else utf8(file)).read, BLOCK_BYTES), b"")
    return blocks if raw else _with_plain_ends(blocks)


def _is_pair(record: object) -> bool:
    return isinstance(record, tuple) and len(record) == 2


def _blocks(lines: Iterator[bytes]) -> Iterator[bytes]:
    return iter(lambda: b"".join(islice(lines, BLOCK_LINES)), b"")


def _with_plain_ends(blocks: Iterable[bytes]) -> Iterator[bytes]:
    r"""The same text with `\n` for `\r\n`. No block is empty: that would end a command's input."""
    held = b""
    for block in blocks:
        text = held + block
        held = b"\r" if text.endswith(b"\r") else b""
        if text := text.removesuffix(held):
            yield text.replace(b"\r\n", b"\n")
    if held:
        yield held


def records(blocks: Iterable[bytes]) -> Iterator[Record]:
    """The lines of a text as keys and values."""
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
    """Writes records as the lines of a compressed text, with a tab between key and value."""
    del label, url
    return TextStream(stream)


class TextStream:
    """An output stream of lines."""

    def __init__(self, stream: BinaryIO) -> None:
        self._writer = LinesWriter(stream)
        self._lines: list[bytes] = []
        self._bytes = 0

    def add(self, key: Any, value: Any) -> None:
        """Write a line."""
        line = _line((key, value))
        self._lines.append(line)
        self._bytes += len(line)
        if self._bytes >= FRAME_BYTES:
            self._flush()

    def close(self) -> None:
        """Write what is left."""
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
    """A record as a line, whose end it may bring. Raises BadRecord if it would be several."""
    key, value = pair
    line = _bytes(key) if value is None else _bytes(key) + b"\t" + _bytes(value)
    end = line.find(b"\n")
    if end < 0:
        return line + b"\n"
    if end < len(line) - 1:
        raise BadRecord(
            f"the record {pair!r:.100} has a line end within it, so a command would read it as "
            "several lines: strip or escape the line end where the record is made"
        )
    return line


def _bytes(value: Any) -> bytes:
    return value if isinstance(value, bytes) else str(value).encode(errors="surrogateescape")
