"""Presents the contents of a tag as one file with random access.

The entries follow each other in the tag's order, newest first. Chunks are decoded to text, and
pushed files are read unchanged. The CSV parts of a job's output share one header. Sizes and indexes
never change, so they are cached.
"""

import io
from bisect import bisect_right
from collections import OrderedDict
from collections.abc import Callable, Iterator, Sequence
from functools import cached_property, partial
from itertools import accumulate
from typing import IO

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadInput
from peerdisco.dataflow.errors import CorruptRecords, NoText
from peerdisco.dataflow.formats import TextIndex, detect
from peerdisco.dataflow.texts.streams import HEAD_BYTES
from peerdisco.spec.writing.written_output import is_later_part
from peerdisco_common.rest.file_names import file_name, is_file
from peerdisco_common.urls import BLOB, blob_id, blob_url

PARTS_CACHED_MAX = 4096
HEADER_BYTES_MAX = 1 << 18


class Part:
    """Random access to one blob: its raw bytes, or its decoded text if it is a chunk.

    Args:
        is_file: Read the bytes unchanged, even if they look like a chunk.

    Attributes:
        size: In bytes, as a reader sees them: after decompression.

    Raises BadInput for a chunk whose records are not lines.
    """

    def __init__(self, cluster: Cluster, blob: str, *, is_file: bool = False) -> None:
        self._read_blob = partial(_read, cluster, blob)
        stored = cluster.blob_size(blob)
        head = b"" if is_file else self._read_blob(0, min(HEAD_BYTES, stored))
        self._frames: TextIndex | None = None
        if (index := detect(head).index) is not None:
            try:
                self._frames = index(partial(cluster.open_blob, blob), self._read_blob, stored)
            except (CorruptRecords, NoText) as error:
                raise BadInput(f"{blob_url(blob)}: {error}") from error
        self.size = stored if self._frames is None else self._frames.size

    @cached_property
    def lacks_newline(self) -> bool:
        """Whether this part is a text chunk that does not end with a newline.

        Only the first release of peerdisco wrote such chunks.
        """
        is_text = self._frames is not None and self.size > 0
        return is_text and self.read(self.size - 1, self.size) != b"\n"

    def beginning(self) -> IO[bytes]:
        """Return the first bytes as a file, enough for the header of a table."""
        return io.BytesIO(self.read(0, min(self.size, HEADER_BYTES_MAX)))

    def read(self, start: int, stop: int) -> bytes:
        """Return the bytes from `start` up to but excluding `stop`. Raises CorruptRecords."""
        if self._frames is None:
            return self._read_blob(start, stop - start)
        begin, text = self._frames.text(start, stop)
        return text[start - begin : stop - begin]


def skip_repeated_header(entry: Sequence[str], opened: Callable[[], IO[bytes]]) -> int:
    """Skip the CSV header that a job's output repeats in each file after the first.

    Returns the header's size in bytes.

    Raises BadInput for Parquet: a reader of the joined parts would silently see only one.
    """
    name = file.name if is_file(entry) and (file := file_name(entry)) is not None else ""
    if not is_later_part(name) or name.endswith((".txt", ".jsonl")):
        return 0
    if name.endswith(".parquet"):
        raise BadInput(
            f"{name} is one of several Parquet files, which cannot be read as one: open them as "
            "ddfs://TAG/*.parquet, or with polars.scan_parquet(DDFS().http_urls(TAG)), or copy "
            "them with `peerdisco ddfs pull TAG FOLDER`"
        )
    source = opened()
    header = bytearray()
    while byte := source.read(1):
        header += byte
        if byte == b"\n" and header.count(b'"') % 2 == 0:
            break
    return len(header)


class Rest:
    """A view of a `Part` that skips its first bytes, such as a repeated CSV header."""

    def __init__(self, part: Part, skipped: int) -> None:
        self._part = part
        self._skipped = skipped
        self.size = part.size - skipped

    def read(self, start: int, stop: int) -> bytes:
        return self._part.read(self._skipped + start, self._skipped + stop)


class Newline:
    """A newline between two parts, which keeps their last and first lines apart."""

    size = 1

    def read(self, start: int, stop: int) -> bytes:
        return b"\n"[start:stop]


class PartCache:
    """Opens the entries of tags, and caches the most recently used parts."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._cache: OrderedDict[tuple[str, bool], Part] = OrderedDict()

    def of(self, entries: Sequence[Sequence[str]]) -> TagFile:
        """Return the entries of a tag as one file. Raises BadInput if an entry is not a blob."""
        tag_file = TagFile(list(self._iter_parts(entries)))
        # Keep all parts of this tag, or a scan of a long tag would evict each before its reuse.
        while len(self._cache) > max(PARTS_CACHED_MAX, len(entries)):
            self._cache.popitem(last=False)
        return tag_file

    def _iter_parts(self, entries: Sequence[Sequence[str]]) -> Iterator[Part | Rest | Newline]:
        """Yield the entries' parts, with a newline after each part that lacks a final newline."""
        parts = [self._part(entry) for entry in entries]
        for number, (entry, part) in enumerate(zip(entries, parts, strict=True), 1):
            skipped = skip_repeated_header(entry, part.beginning) if number > 1 else 0
            yield Rest(part, skipped) if skipped else part
            file = file_name(entry)
            is_ended = file is not None and file.part is not None and file.part.unit == "lines"
            if number < len(parts) and not is_ended and part.lacks_newline:
                yield Newline()

    def _part(self, entry: Sequence[str]) -> Part:
        blob = next((url for url in entry if url.startswith(BLOB)), None)
        if blob is None:
            raise BadInput(
                f"{entry[0]:.100} is not a blob of the cluster, so it cannot be read as a file"
            )
        key = (blob, is_file(entry))
        part = self._cache.pop(key, None)
        if part is None:
            part = Part(self._cluster, blob_id(blob), is_file=is_file(entry))
        self._cache[key] = part
        return part


class TagFile:
    """Random access to several parts as if they were one concatenated file."""

    def __init__(self, parts: Sequence[Part | Rest | Newline]) -> None:
        self._parts = [part for part in parts if part.size]
        self._starts = [0, *accumulate(part.size for part in self._parts)]
        self.size = self._starts[-1]

    def read(self, start: int, stop: int) -> bytes:
        """Return the bytes from `start` up to but excluding `stop`, or to the end of the file."""
        pieces = []
        stop = min(stop, self.size)
        while start < stop:
            number = bisect_right(self._starts, start) - 1
            begin, end = self._starts[number : number + 2]
            pieces.append(self._parts[number].read(start - begin, min(stop, end) - begin))
            start = end
        return b"".join(pieces)


def _read(cluster: Cluster, blob: str, start: int, size: int) -> bytes:
    if not size:
        return b""
    with cluster.open_blob(blob, start=start, stop=start + size) as file:
        return file.read()
