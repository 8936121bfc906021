"""Joins the small files of a job into *combined blobs*, which need far fewer requests.

A combined blob is a header, followed by the contents that the files would have as single blobs. It
needs no index, because the job's spec lists the `Slice` of each file.
"""

import io
import os
import stat
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from hashlib import blake2b
from pathlib import Path
from typing import BinaryIO

from peerdisco.client.storage.chunks import Stopped
from peerdisco.client.storage.upload import identify_blob
from peerdisco.messages import Slice
from peerdisco.spec.input_versions import version_of_file
from peerdisco_common.range_file import RangeFile
from peerdisco_common.rest.messages import BlobView

FILE_BYTES_MAX = 256 << 10
"""A larger file is sent alone, so that its remembered hash can save reading it again."""
FILES_MIN = 32
"""An input with fewer small files is sent as single blobs."""
FILE_OVERHEAD_BYTES = 8 << 10
"""This is added to each file's size in the limits below, so they also limit the number of files."""
BLOB_BYTES = 2 << 20
BLOB_BYTES_MAX = 8 << 20
"""The average size of a combined blob, and the size at which it ends in any case."""
BATCH_BYTES = 32 << 20
"""The client reads and sends the combined blobs in batches of about this size."""
HEADER = b"peerdisco: combined files\n"


def measure_small_files(paths: Iterable[Path]) -> dict[Path, int]:
    """Return the sizes of the small, regular files among the paths. Raises OSError."""
    statuses = ((path, path.stat()) for path in paths)
    return {
        path: status.st_size
        for path, status in statuses
        if stat.S_ISREG(status.st_mode) and status.st_size <= FILE_BYTES_MAX
    }


def plan_batches(sizes: Mapping[Path, int]) -> Iterator[list[dict[Path, int]]]:
    """Divide files among combined blobs, and yield the blobs in batches.

    The name and size of each file decide whether a blob ends after that file. Adding, removing or
    changing a file therefore affects only its own blob, and sometimes the following blob.
    """
    batch: list[dict[Path, int]] = [{}]
    blob_bytes = batch_bytes = 0
    for number, (path, size) in enumerate(sizes.items(), 1):
        batch[-1][path] = size
        weight = size + FILE_OVERHEAD_BYTES
        blob_bytes += weight
        batch_bytes += weight
        # A run has another folder in each attempt, and colleagues have different home folders.
        name = os.fsencode("/".join(path.parts[-2:]))
        draw = int.from_bytes(blake2b(name, digest_size=4).digest()) % BLOB_BYTES
        is_end = draw < weight or blob_bytes >= BLOB_BYTES_MAX
        if number == len(sizes) or (is_end and batch_bytes >= BATCH_BYTES):
            yield batch
            batch, blob_bytes, batch_bytes = [{}], 0, 0
        elif is_end:
            batch.append({})
            blob_bytes = 0


def read_files(
    sizes: Mapping[Path, int], on_read: Callable[[int], None]
) -> Iterator[tuple[Path, BlobView, bytes]]:
    """Yield each file with its blob and contents, unless it is changing or cannot be read.

    The caller sends any other file alone, which reports the problem if it persists.
    """
    for path, size in sizes.items():
        on_read(size)
        if (data := _read_unchanged(path, size)) is not None:
            yield path, identify_blob(io.BytesIO(data)), data


def _read_unchanged(path: Path, size: int) -> bytes | None:
    with suppress(OSError), io.FileIO(path) as file:
        version = version_of_file(os.fstat(file.fileno()))
        contents = file.read(size + 1)
        # A write within one tick of the file system's clock does not change the version.
        file.seek(0)
        is_same = len(contents) == size and file.read(size + 1) == contents
        if is_same and version_of_file(os.fstat(file.fileno())) == version:
            return contents
    return None


def find_slices(url: str, blobs: Iterable[BlobView]) -> dict[str, Slice]:
    """Return the place of each single blob in the combined blob `url`, by the single blob's ID."""
    slices = {}
    offset = len(HEADER)
    for blob, size in {blob.id: blob.size for blob in blobs}.items():  # Duplicates share a slice.
        slices[blob] = Slice(url, offset, size)
        offset += size
    return slices


class ChunkBuffer:
    """Keeps small chunks of text in memory, and passes all other chunks to `put_single`.

    A compressed file may expand, so the total size is limited too. Several threads may use it.
    """

    def __init__(self, put_single: Callable[[Callable[[], BinaryIO]], BlobView]) -> None:
        self.contents: dict[str, bytes] = {}
        self._put_single = put_single
        self._free_bytes = 2 * BATCH_BYTES
        self._lock = threading.Lock()

    def put(self, body: Callable[[], BinaryIO]) -> BlobView:
        with self._lock, body() as file:
            data = file.read(FILE_BYTES_MAX + 1)
            if len(data) <= min(self._free_bytes, FILE_BYTES_MAX):
                self._free_bytes -= len(data)
                blob = identify_blob(io.BytesIO(data))
                self.contents[blob.id] = data
                return blob
        return self._put_single(body)


class CombinedBlob:
    """A combined blob in memory. `blob` has its ID and size."""

    def __init__(self, contents: Iterable[bytes], on_read: Callable[[int], None]) -> None:
        self._data = b"".join([HEADER, *contents])
        self._on_read = on_read
        self.blob = identify_blob(io.BytesIO(self._data))
        self.size = self.blob.size

    def open(self, stopped: threading.Event | None = None) -> BinaryIO:
        """Open the blob for an upload. Reading raises Stopped once `stopped` is set."""
        return io.BufferedReader(_Body(self._data, stopped, self._on_read))


class _Body(RangeFile):
    def __init__(
        self, data: bytes, stopped: threading.Event | None, on_read: Callable[[int], None]
    ) -> None:
        self._data, self._stopped, self._on_read, self.size = data, stopped, on_read, len(data)

    def read_at(self, offset: int, size: int) -> bytes:
        if self._stopped is not None and self._stopped.is_set():
            raise Stopped
        data = self._data[offset : offset + size]
        self._on_read(len(data))
        return data
