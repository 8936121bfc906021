"""The outputs of one task: one record stream per label, spilled when memory runs short.

A spill is a single file with the batches of all labels one after the other, so that a task with
a thousand labels still has one open file. At the end every label's batches are copied, as they
are, from the spills into the label's own stream. Next: `collect.py`, which decides when.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from itertools import chain
from typing import NamedTuple

from peerdisco.dataflow.files import Files
from peerdisco.dataflow.record_stream import MAGIC, Batch, BatchEncoder, Framed, RecordWriter
from peerdisco.limits import check_label, check_outputs

HELD_RECORDS = 2048
"""Records per label that are encoded together: enough for a frame, few enough for the cache."""

_COPY_BYTES = 1 << 20


@dataclass(frozen=True, slots=True)
class Segment:
    """One finished record stream: its label, path, size in bytes and number of records.

    `by_url` is that of `Output`. An `opaque` one is in a format of the job's own instead.
    """

    label: int
    path: str
    size: int
    records: int
    by_url: bool = False
    opaque: bool = False


class _Extent(NamedTuple):
    spill: str
    offset: int
    size: int
    records: int


class SegmentWriter:
    """Writes the segments of one task into a directory.

    Attributes:
        magic: The header of the segments, which depends on whether they hold tables.
        held_bytes: The memory that `hold` has taken since the last spill.
    """

    def __init__(self, files: Files, directory: str) -> None:
        self._files = files
        self._directory = directory
        self._extents: dict[int, list[_Extent]] = {}
        self._labels: dict[int, None] = {}
        self.spills = 0
        self.magic = MAGIC
        self._encoder = BatchEncoder()
        self._held: dict[int, list[Framed]] = {}
        self.held_bytes = 0

    @property
    def label_count(self) -> int:
        """A lower bound on the number of labels so far."""
        return max(len(self._held), len(self._extents))

    def hold(self, batches: Mapping[int, Iterable[Batch]]) -> None:
        """Encode batches, by label, and keep them until the next write. Raises BadRecord.

        Recently allocated objects are encoded and freed much faster than old ones, and their memory
        is reused.
        """
        self._admit(batches)
        for label, some in batches.items():
            for batch in some:
                frames = list(self._encoder.encode(batch))
                self._held.setdefault(label, []).extend(frames)
                self.held_bytes += sum(len(frame.data) for frame in frames)

    def spill(self, batches: Mapping[int, Iterable[Batch | Framed]]) -> None:
        """Write what is held and these batches out of memory. Raises OSError and BadRecord."""
        batches = self._after_held(batches)
        path = f"{self._directory}/spill-{self.spills}"
        self.spills += 1
        offset = 0
        with self._files.open_write(path) as file:
            for label in sorted(batches):
                for batch in batches[label]:
                    for framed, records in self._encoder.encode(batch):
                        file.write(framed)
                        self._note(label, _Extent(path, offset, len(framed), records))
                        offset += len(framed)

    def finish(self, batches: Mapping[int, Iterable[Batch | Framed]]) -> list[Segment]:
        """Write what is still in memory and merge all; the segments in label order."""
        batches = self._after_held(batches)
        labels = sorted(self._extents.keys() | batches.keys())
        segments = [self._write(label, batches.get(label, ())) for label in labels]
        for number in range(self.spills):
            self._files.remove(f"{self._directory}/spill-{number}")
        return segments

    def _after_held(
        self, batches: Mapping[int, Iterable[Batch | Framed]]
    ) -> dict[int, Iterable[Batch | Framed]]:
        self._admit(batches)
        held, self._held, self.held_bytes = self._held, {}, 0
        return {
            label: chain(held.get(label, ()), batches.get(label, ())) for label in (*held, *batches)
        }

    def _admit(self, labels: Iterable[int]) -> None:
        """Check the limits on labels before any file is created. Raises OverLimit."""
        for label in labels:
            if label not in self._labels:
                self._labels[label] = None
                check_label(label)
                check_outputs(len(self._labels))

    def _note(self, label: int, extent: _Extent) -> None:
        extents = self._extents.setdefault(label, [])
        if extents and extents[-1].spill == extent.spill:
            whole = extents.pop()
            size, records = whole.size + extent.size, whole.records + extent.records
            extent = _Extent(whole.spill, whole.offset, size, records)
        extents.append(extent)

    def _write(self, label: int, batches: Iterable[Batch | Framed]) -> Segment:
        path = f"{self._directory}/{label}"
        with self._files.open_write(path) as file:
            writer = RecordWriter(file, self.magic)
            for extent in self._extents.get(label, ()):
                self._copy(extent, writer)
            for batch in batches:
                writer.write(batch)
            writer.close()
        return Segment(label, path, writer.size, writer.records)

    def _copy(self, extent: _Extent, writer: RecordWriter) -> None:
        with self._files.open_read(extent.spill) as spill:
            spill.seek(extent.offset)
            left = extent.size
            while left and (piece := spill.read(min(left, _COPY_BYTES))):
                left -= len(piece)
                writer.write_framed(piece, 0)
        if left:
            raise OSError(f"{extent.spill} lost {left} bytes while the task ran")
        writer.write_framed(b"", extent.records)
