"""Shell commands as the map and the reduce of a job.

A command reads lines from its standard input and writes lines to its standard output. Up to the
first tab a line is its key, by which the output of a map is partitioned and sorted for the reduce.
The last command's lines are the result: a compressed text.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from itertools import islice
from typing import Any, BinaryIO

from peerdisco.dataflow.texts.lines import FRAME_BYTES, LinesWriter
from peerdisco.functions.ready import nop_map
from peerdisco.functions.task import Task

BLOCK_BYTES = 1 << 16
BLOCK_LINES = 1024

Record = tuple[str, str | None]
"""A line; without a tab it has no value. Bytes that are not UTF-8 are half characters, as in names
of files (`surrogateescape`)."""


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

    def __init__(self, command: Command) -> None:
        self._command = command

    def __call__(self, file: BinaryIO, size: int, url: str) -> Iterator[Record]:
        """See `peerdisco.functions.streams`."""
        del size, url
        return self._command.output(iter(lambda: file.read(BLOCK_BYTES), b""))


class ReduceCommand:
    """A `reduce` that gives its records to a command, a line for each."""

    def __init__(self, command: Command) -> None:
        self._command = command

    def __call__(self, pairs: Iterable[Any], params: Any) -> Iterator[Record]:
        """The records that the command writes."""
        del params
        lines = map(_line, pairs)
        return self._command.output(iter(lambda: b"".join(islice(lines, BLOCK_LINES)), b""))


def command_functions(functions: Mapping[str, Any]) -> dict[str, Any]:
    """The functions and settings of a job that stand for its commands, by name."""
    found: dict[str, Any] = {}
    mapping, reducing = functions.get("map"), functions.get("reduce")
    if isinstance(mapping, Command):
        found |= {"map": nop_map, "map_reader": MapCommand(mapping)}
        if reducing is None:
            found["map_output_stream"] = (text_output_stream,)
    if isinstance(reducing, Command):
        found |= {
            "reduce": ReduceCommand(reducing),
            "reduce_output_stream": (text_output_stream,),
            "sort": True,
        }
        if mapping is None:
            found["reduce_reader"] = text_reader
    return found


def text_reader(file: BinaryIO, size: int, url: str) -> Iterator[Record]:
    """A reader of lines as records: what is before the first tab, and what follows it."""
    del size, url
    return records(iter(lambda: file.read(BLOCK_BYTES), b""))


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
    key, value = pair
    return _bytes(key) + (b"\n" if value is None else b"\t" + _bytes(value) + b"\n")


def _bytes(value: Any) -> bytes:
    return value if isinstance(value, bytes) else str(value).encode(errors="surrogateescape")
