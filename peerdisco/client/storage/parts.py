"""The contents of a tag as one file with random access.

Its entries follow each other in the order of the tag, newest first. Chunks are read as text, in
whatever format; pushed files are read unchanged. Sizes and indexes never change, so they are
cached.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import OrderedDict
from collections.abc import Iterator, Sequence
from functools import cached_property, partial
from itertools import accumulate
from typing import BinaryIO, cast

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadInput
from peerdisco.dataflow.errors import CorruptRecords, NoText
from peerdisco.dataflow.texts.lines import Frames, is_lines
from peerdisco.dataflow.texts.texts import HEAD_BYTES, RecordsText, is_records
from peerdisco_common.urls import BLOB, blob_id, blob_url
from peerdisco_webui.rest.file_names import file_name, is_file

PARTS_CACHED_MAX = 4096


class Part:
    """One blob: its bytes, or of a chunk of lines the text in it.

    Args:
        cluster: Where it is.
        blob: Its id.
        is_file: Whether its bytes count whatever they look like.

    Attributes:
        size: Bytes that a reader sees.

    Raises BadInput for a chunk whose records are not lines.
    """

    def __init__(self, cluster: Cluster, blob: str, *, is_file: bool = False) -> None:
        self._read_blob = partial(_read, cluster, blob)
        stored = cluster.blob_size(blob)
        head = b"" if is_file else self._read_blob(0, min(HEAD_BYTES, stored))
        self._frames: Frames | RecordsText | None = None
        if is_lines(head):
            self._frames = Frames(self._read_blob, stored)
        elif is_records(head):
            try:
                with cluster.open_blob(blob) as file:
                    self._frames = RecordsText(cast("BinaryIO", file), self._read_blob)
            except (CorruptRecords, NoText) as error:
                raise BadInput(f"{blob_url(blob)}: {error}") from error
        self.size = stored if self._frames is None else self._frames.size

    @cached_property
    def lacks_end(self) -> bool:
        """Whether this is a chunk whose last line has no end: those of the first release may."""
        is_text = self._frames is not None and self.size > 0
        return is_text and self.read(self.size - 1, self.size) != b"\n"

    def read(self, start: int, stop: int) -> bytes:
        """The bytes from one place to before another. Raises CorruptRecords."""
        if self._frames is None:
            return self._read_blob(start, stop - start)
        begin, text = self._frames.text(start, stop)
        return text[start - begin : stop - begin]


class LineEnd:
    """What stands between two parts so that no line runs into another."""

    size = 1

    def read(self, start: int, stop: int) -> bytes:
        """As of a Part."""
        return b"\n"[start:stop]


class Parts:
    """The parts of tags; those that were opened lately are kept."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._known: OrderedDict[tuple[str, bool], Part] = OrderedDict()

    def of(self, entries: Sequence[Sequence[str]]) -> Whole:
        """The entries of a tag as one. Raises BadInput for one that is not in the cluster."""
        whole = Whole(list(self._separated(entries)))
        # All of the latest tag stay: of a longer one each would push out the one needed next.
        while len(self._known) > max(PARTS_CACHED_MAX, len(entries)):
            self._known.popitem(last=False)
        return whole

    def _separated(self, entries: Sequence[Sequence[str]]) -> Iterator[Part | LineEnd]:
        """The parts, with line ends where the last line of one would run into the next."""
        parts = [self._part(entry) for entry in entries]
        for number, (entry, part) in enumerate(zip(entries, parts, strict=True), 1):
            yield part
            file = file_name(entry)
            is_ended = file is not None and file.part is not None and file.part.unit == "lines"
            if number < len(parts) and not is_ended and part.lacks_end:
                yield LineEnd()

    def _part(self, entry: Sequence[str]) -> Part:
        blob = next((url for url in entry if url.startswith(BLOB)), None)
        if blob is None:
            raise BadInput(
                f"{entry[0]:.100} is not a blob of the cluster, so it cannot be read as a file"
            )
        key = (blob, is_file(entry))
        part = self._known.pop(key, None)
        if part is None:
            part = Part(self._cluster, blob_id(blob), is_file=is_file(entry))
        self._known[key] = part
        return part


class Whole:
    """Several parts as one file.

    Attributes:
        size: Of all together.
    """

    def __init__(self, parts: Sequence[Part | LineEnd]) -> None:
        self._parts = [part for part in parts if part.size]
        self._starts = [0, *accumulate(part.size for part in self._parts)]
        self.size = self._starts[-1]

    def read(self, start: int, stop: int) -> bytes:
        """The bytes from one place to before another, or the end."""
        found = []
        stop = min(stop, self.size)
        while start < stop:
            number = bisect_right(self._starts, start) - 1
            begin, end = self._starts[number : number + 2]
            found.append(self._parts[number].read(start - begin, min(stop, end) - begin))
            start = end
        return b"".join(found)


def _read(cluster: Cluster, blob: str, start: int, size: int) -> bytes:
    if not size:
        return b""
    with cluster.open_blob(blob, start=start, stop=start + size) as file:
        return file.read()
