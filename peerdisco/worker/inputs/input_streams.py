"""Reads a task's inputs from byte streams that the node may still be downloading.

`InputStreams` stands in for a task's `Files`, and opens such an input by its URL like any file. An
output of another task is checked first, so no function sees a damaged one. The node's side is
`runner/downloads.py`.
"""

import io
from bisect import bisect_right
from collections.abc import Callable, Generator, Iterable, Sequence
from itertools import accumulate
from operator import itemgetter
from typing import BinaryIO, NoReturn

from peerdisco.dataflow.files import Files
from peerdisco.dataflow.texts.streams import READ_BYTES
from peerdisco.spec.input_versions import FileChanged
from peerdisco.spec.shuffle.output_index import Checksum, checksum_of, outputs_in
from peerdisco.worker.inputs.ranged_file import open_ranged
from peerdisco.worker.messages import Extent, ExtentWanted, InputKind, LocalInput, Stream
from peerdisco_common.range_file import RangeFile

HELD_BYTES_MAX = 4 << 20
"""A larger output is not held in memory: it is read once for its check, and again for its use."""
AHEAD_BYTES = 256 << 10
"""Outputs below this size are read together with those after them."""

type Ask = Callable[[ExtentWanted], Extent]
"""Asks the node for a range of a stream, and waits for its response."""


class InputStreams:
    """A `Files` implementation that also opens a task's inputs from the node's download streams.

    Attributes:
        damaged: The first stream that could not be read, and why. The task's code may have caught
            that error, but must not succeed.
        bundled_records: How many records the tables of its streams list.
        has_written: Whether a file was created.
    """

    def __init__(self, files: Files, ask: Ask | None) -> None:
        self._files = files
        self._ask = ask
        self._streams: dict[int, _StreamReader] = {}
        self._inputs: dict[str, LocalInput] = {}
        self.bundled_records = 0
        self.has_written = False
        self.damaged: tuple[int, OSError] | None = None

    def add(
        self, streams: Iterable[Stream], inputs: Sequence[LocalInput]
    ) -> tuple[LocalInput, ...]:
        """Register some streams and inputs, and return all inputs that they provide.

        The result contains `inputs`, and the inputs that the streams themselves list.
        """
        bundled: list[tuple[int, LocalInput]] = []
        for stream in streams:
            self._streams[stream.number] = _StreamReader(stream, self._files, self._ask)
            offset = 0
            for place, attempt, position, label, records, size, checksum in outputs_in(
                stream.table
            ):
                self.bundled_records += records
                url = f"{stream.home}/{attempt}/{position}"
                local = LocalInput(
                    url,
                    InputKind.RECORDS,
                    url,
                    size=size,
                    stream=stream.number,
                    offset=offset,
                    checksum=checksum,
                    label=label,
                )
                bundled.append((place, local))
                offset += size
        bundled.sort(key=itemgetter(0))
        all_inputs = (*inputs, *map(itemgetter(1), bundled))
        self._inputs |= {local.path: local for local in all_inputs if local.stream}
        return all_inputs

    def wait_for_all(self) -> Generator[ExtentWanted, Extent]:
        """Wait until all streams are downloaded.

        This is needed only if there is no `ask` function.
        """
        if self._ask is not None:
            return
        for reader in self._streams.values():
            yield from reader.locate_all()

    def open_read(self, path: str) -> BinaryIO:
        if (local := self._inputs.get(path)) is None:
            return self._files.open_read(path)
        reader = self._streams[local.stream]
        if reader.stream.block_bytes and self._ask is not None:
            return open_ranged(_FileSource(reader.stream, self._files, self._ask), local.url)
        if local.size <= HELD_BYTES_MAX:
            data = reader.held(local.offset, local.size) or self.read(local, 0, local.size)
            if local.checksum and checksum_of(data) != local.checksum:
                self._fail(local, OSError("it is damaged"))
            return io.BytesIO(data)
        if local.checksum:
            checksum = Checksum()
            for offset in range(0, local.size, READ_BYTES):
                checksum.add(self.read(local, offset, READ_BYTES))
            if checksum.value != local.checksum:
                self._fail(local, OSError("it is damaged"))
        return io.BufferedReader(_InputFile(self, local), READ_BYTES)

    def open_write(self, path: str) -> BinaryIO:
        self.has_written = True
        return self._files.open_write(path)

    def remove(self, path: str) -> None:
        self._files.remove(path)

    def read(self, local: LocalInput, offset: int, size: int) -> bytes:
        """Read `size` bytes of an input at an offset, or fewer at its end. Raises OSError."""
        size = max(0, min(size, local.size - offset))
        try:
            reader = self._streams[local.stream]
            reader.within = local.offset, local.offset + local.size
            return reader.read(local.offset + offset, size)
        except OSError as error:
            self._fail(local, error)

    def _fail(self, local: LocalInput, error: OSError) -> NoReturn:
        self.damaged = self.damaged or (local.stream, error)
        raise error


class _StreamReader:
    """Reads ranges of one stream. It keeps no file open, since there may be hundreds of streams."""

    def __init__(self, stream: Stream, files: Files, ask: Ask | None) -> None:
        self.stream = stream
        self._files = files
        self._ask = ask
        self._extents = list(stream.extents)
        self._starts = [0, *accumulate(extent.size for extent in stream.extents)]
        self._held = stream.data
        self._held_at = 0
        self.within = 0, 0
        """The range of the stream that holds the input being read."""

    def locate_all(self) -> Generator[ExtentWanted, Extent]:
        while not self.stream.data and self._starts[-1] < self.stream.size:
            extent = yield ExtentWanted(self.stream.number, self._starts[-1], keep=True)
            self._extents.append(extent)
            self._starts.append(self._starts[-1] + extent.size)

    def held(self, offset: int, size: int) -> bytes:
        """Return a range from the read-ahead buffer, or empty bytes if it is not fully buffered."""
        start = offset - self._held_at
        return self._held[start : start + size] if 0 <= start <= len(self._held) - size else b""

    def read(self, offset: int, size: int) -> bytes:
        if data := self.held(offset, size):
            return data
        pieces = []
        left = size
        while left:
            piece = self._read_some(offset, left)
            pieces.append(piece[:left])
            if len(piece) > left:
                self._held = piece
                self._held_at = offset
            offset = offset + len(pieces[-1])
            left = left - len(pieces[-1])
        return b"".join(pieces)

    def _read_some(self, offset: int, size: int) -> bytes:
        if not self._starts[0] <= offset < self._starts[-1]:
            assert self._ask is not None
            extent = self._ask(ExtentWanted(self.stream.number, offset, within=self.within))
            self._extents, self._starts = [extent], [offset, offset + extent.size]
        number = bisect_right(self._starts, offset) - 1
        extent = self._extents[number]
        within = offset - self._starts[number]
        with self._files.open_read(extent.path) as file:
            file.seek(extent.offset + within)
            piece = file.read(min(max(size, AHEAD_BYTES), extent.size - within))
        if not piece:
            raise OSError(f"{extent.path} is too short")
        return piece


class _FileSource:
    """A `RangeSource` that reads a job's input file from one of the node's download streams."""

    def __init__(self, stream: Stream, files: Files, ask: Ask) -> None:
        self._number = stream.number
        self._files = files
        self._ask = ask
        self.size = stream.size
        self.block_bytes = stream.block_bytes

    def fetch(self, offset: int, size: int, *, goes_on: bool) -> bytes | None:
        end = min(offset + size, self.size)
        pieces = []
        while offset < end:
            wanted = ExtentWanted(self._number, offset, size=0 if goes_on else end - offset)
            if not (extent := self._ask(wanted)).size:
                return None
            with self._files.open_read(extent.path) as file:
                file.seek(extent.offset)
                pieces.append(file.read(min(extent.size, end - offset)))
            if not pieces[-1]:
                raise OSError(f"{extent.path} is too short")
            offset += len(pieces[-1])
        return b"".join(pieces)

    def copy(self) -> BinaryIO:
        extent = self._ask(ExtentWanted(self._number, 0, is_whole=True))
        if extent.size < self.size:
            raise FileChanged("it", "changed")
        return self._files.open_read(extent.path)

    def close(self) -> None:
        """Do nothing, because the node removes the files when the attempt ends."""


class _InputFile(RangeFile):
    """A seekable file over a large input, which behaves like the `BytesIO` of a small input."""

    stops_at_start = True

    def __init__(self, streams: InputStreams, local: LocalInput) -> None:
        self._streams, self._local, self.size = streams, local, local.size

    def read_at(self, offset: int, size: int) -> bytes:
        return self._streams.read(self._local, offset, size)
