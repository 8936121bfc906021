"""Writes the outputs of one task, as one record stream (a *segment*) per partition.

Records spill to disk when memory runs short.

A spill is a single file with the batches of all labels one after the other. At the end every
label's batches are copied, as they are, from the spills into its stream. Streams that stay on the
node follow one another in one file (`peerdisco/spec/shuffle/output_index.py`); results have a file
each. `collect.py` decides when to spill.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, nullcontext
from functools import partial
from itertools import chain, repeat
from typing import BinaryIO, NamedTuple

import msgspec
from msgspec.structs import replace

from peerdisco.dataflow.files import Files, SpooledFile
from peerdisco.dataflow.record_stream import MAGIC, Batch, BatchEncoder, Framed, end_mark
from peerdisco.spec.limits import check_label, check_outputs
from peerdisco.spec.shuffle.output_index import DATA, Checksum

HELD_RECORDS = 2048
"""Records per label that are encoded together: enough for a frame, few enough for the cache."""

OPEN_SPILLS_MAX = 64
"""Spills that stay open while they are merged; further ones are opened for each label."""

_COPY_BYTES = 1 << 20


class Segment(msgspec.Struct, frozen=True, gc=False):
    """One finished output of a task: its partition label, path, size and number of records.

    With `by_url` the worker has named it by a URL. An `opaque` segment is in the job's own format.
    A segment with a `checksum` begins at `offset` of a file that all of the task's segments share.
    One with `data` has no file; its path is only a name.
    """

    label: int
    path: str
    size: int
    records: int
    by_url: bool = False
    opaque: bool = False
    offset: int = 0
    checksum: bytes = b""
    data: bytes = b""


class _Extent(NamedTuple):
    spill: str
    offset: int
    size: int
    records: int


class SegmentWriter:
    """Writes a task's output segments into a directory, spilling to disk when asked to.

    With `one_file`, all segments share a file. Otherwise each has its own file, except that
    segments stay in memory as long as their total size is within `inline_bytes_max`.

    Attributes:
        magic: The header of the segments, which depends on whether they hold tables.
        held_bytes: The memory that `hold` has taken since the last spill.
    """

    def __init__(
        self, files: Files, directory: str, *, one_file: bool = False, inline_bytes_max: int = 0
    ) -> None:
        self._files = files
        self._inline_bytes_left = inline_bytes_max
        self._is_one_file = one_file
        self._open_spills: dict[str, BinaryIO] = {}
        self._directory = directory
        self._extents: dict[int, list[_Extent]] = {}
        self._labels: set[int] = set()
        self.spills = 0
        self.magic = MAGIC
        self._encoder = BatchEncoder()
        self._held: dict[int, list[Framed]] = {}
        self.held_bytes = 0

    @property
    def label_count(self) -> int:
        """A lower bound on the number of partitions that have received records so far."""
        return max(len(self._held), len(self._extents))

    def hold(self, batches: Mapping[int, Iterable[Batch]]) -> None:
        """Encode each partition's batches, and keep them in memory until the next write.

        Raises BadRecord if a record cannot be pickled.

        Recently allocated objects are encoded and freed much faster than old ones, and their memory
        is reused.
        """
        self._admit(batches)
        for label, label_batches in batches.items():
            for batch in label_batches:
                frames = list(self._encoder.encode(batch))
                self._held.setdefault(label, []).extend(frames)
                self.held_bytes += sum(len(frame.data) for frame in frames)

    def spill(self, batches: Mapping[int, Iterable[Batch | Framed]]) -> None:
        """Write the batches in memory, followed by `batches`, to a new spill file.

        Raises OSError and BadRecord.
        """
        batches = self._after_held(batches)
        path = f"{self._directory}/spill-{self.spills}"
        self.spills += 1
        offset = 0
        with self._files.open_write(path) as file:
            for label in sorted(batches):
                for batch in batches[label]:
                    for framed, records in self._encoder.encode(batch):
                        file.write(framed)
                        self._add_extent(label, _Extent(path, offset, len(framed), records))
                        offset += len(framed)

    def finish(self, batches: Mapping[int, Iterable[Batch | Framed]]) -> list[Segment]:
        """Write the final segments, and return them in the order of their labels.

        Each segment combines the spill files, the batches in memory and `batches`.
        """
        batches = self._after_held(batches)
        labels = sorted(self._extents.keys() | batches.keys())
        segments: list[Segment] = []
        with ExitStack() as files:
            for number in range(min(self.spills, OPEN_SPILLS_MAX)):
                path = f"{self._directory}/spill-{number}"
                self._open_spills[path] = files.enter_context(self._files.open_read(path))
            if self._is_one_file and labels:
                shared = _DataFile(self._directory, self._files, files)
                segments += (shared.add(label, self._stream(label, batches)) for label in labels)
            else:
                segments += (self._write(label, self._stream(label, batches)) for label in labels)
        for number in range(self.spills):
            self._files.remove(f"{self._directory}/spill-{number}")
        return segments

    def _after_held(
        self, batches: Mapping[int, Iterable[Batch | Framed]]
    ) -> dict[int, Iterable[Batch | Framed]]:
        self._admit(batches)
        held = self._held
        self._held = {}
        self.held_bytes = 0
        return {
            **batches,
            **{label: chain(frames, batches.get(label, ())) for label, frames in held.items()},
        }

    def _admit(self, labels: Collection[int]) -> None:
        """Raise OverLimit if the partition labels exceed the limits.

        This is checked before any file is created.
        """
        self._labels.update(labels)
        check_label(max(labels, key=abs, default=0))
        check_outputs(len(self._labels))

    def _add_extent(self, label: int, extent: _Extent) -> None:
        extents = self._extents.setdefault(label, [])
        if extents and extents[-1].spill == extent.spill:
            previous = extents.pop()
            size = previous.size + extent.size
            records = previous.records + extent.records
            extent = _Extent(previous.spill, previous.offset, size, records)
        extents.append(extent)

    def _write(self, label: int, pieces: Iterable[tuple[bytes, int]]) -> Segment:
        path = f"{self._directory}/{label}"
        size = 0
        total = 0
        with SpooledFile(self._files, path, self._inline_bytes_left) as file:
            for data, records in pieces:
                file.write(data)
                size = size + len(data)
                total = total + records
        self._inline_bytes_left -= len(file.data)
        return Segment(label, path, size, total, data=bytes(file.data))

    def _stream(
        self, label: int, batches: Mapping[int, Iterable[Batch | Framed]]
    ) -> Iterator[tuple[bytes, int]]:
        """Yield the pieces of one partition's record stream, each with its number of records."""
        yield self.magic, 0
        total = 0
        for extent in self._extents.get(label, ()):
            yield from self._read_extent(extent)
            total += extent.records
        for batch in batches.get(label, ()):
            for frame in self._encoder.encode(batch):
                yield frame
                total += frame.records
        yield end_mark(total), 0

    def _read_extent(self, extent: _Extent) -> Iterator[tuple[bytes, int]]:
        open_file = self._open_spills.get(extent.spill)
        with nullcontext(open_file) if open_file else self._files.open_read(extent.spill) as spill:
            spill.seek(extent.offset)
            remaining = extent.size
            while remaining and (piece := spill.read(min(remaining, _COPY_BYTES))):
                remaining -= len(piece)
                yield piece, 0 if remaining else extent.records
        if remaining:
            raise OSError(
                f"the temporary file {extent.spill} lost {remaining} bytes while the task ran"
            )


class _DataFile:
    """The single file that holds all output segments of a task. It is closed with `stack`."""

    def __init__(self, directory: str, files: Files, stack: ExitStack) -> None:
        self._path = f"{directory}/{DATA}"
        self._file = stack.enter_context(files.open_write(self._path))
        self._size = 0
        self._checksum = Checksum()

    def add(self, label: int, pieces: Iterable[tuple[bytes, int]]) -> Segment:
        offset = self._size
        checksum = self._checksum
        size = 0
        total = 0
        for data, records in pieces:
            self._file.write(data)
            checksum.add(data)
            size += len(data)
            total += records
        self._size += size
        return Segment(label, self._path, size, total, False, False, offset, checksum.take())


def in_one_file(files: Files, directory: str, segments: Sequence[Segment]) -> list[Segment]:
    """Move segments that have their own files into one shared file, and return all segments."""
    if all(segment.checksum for segment in segments):
        return list(segments)
    moved = []
    with ExitStack() as stack:
        shared = _DataFile(directory, files, stack)
        for segment in segments:
            with files.open_read(segment.path) as file:
                pieces = iter(partial(file.read, _COPY_BYTES), b"")
                copy = shared.add(segment.label, zip(pieces, repeat(0)))
            if copy.size != segment.size:
                raise OSError(f"{segment.path} has {copy.size} bytes instead of {segment.size}")
            files.remove(segment.path)
            moved.append(
                replace(segment, path=copy.path, offset=copy.offset, checksum=copy.checksum)
            )
    return moved
