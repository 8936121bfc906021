"""Splits: a large Parquet file is several inputs, each with some of its row groups.

The client chooses the files and notes their versions (`client/jobs/splitting.py`), and the
coordinator lists each split as an input. Only tasks decode footers (`dataflow/columns/parquet.py`).
They divide the row groups in the same way, provided that they all read the version that was noted.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import IO, Any

from msgspec.structs import replace

from peerdisco.messages import Input, JobSpec
from peerdisco.spec.file_versions import SAMPLE_BYTES, SAMPLES

SPLITS_MAX = 1_000_000
"""Of all files of a job."""
FOOTER_BYTES_MAX = 16 << 20
"""Only this much of a footer is in a file's checksum."""
MAGIC = b"PAR1"
TRAILER_BYTES = 8
"""A Parquet file ends with the length of its footer, and the magic."""
STAMP_KEYS = ("ETag", "etag", "generation", "version", "mtime", "modify")
"""What file systems call the metadata that identify a version, best first."""

CHANGED = (
    "it has changed since the job was submitted, and several tasks read parts of it; run the job "
    "again, with split_size=0 if the file differs from machine to machine"
)

ReadAt = Callable[[int, int], bytes]
"""The bytes of a file, by offset and size."""


def split_inputs(inputs: Iterable[Input], spec: JobSpec) -> Iterator[Input]:
    """A job's inputs, tags expanded, with the splits of each large file in its place."""
    splits = {(name, url): split for name, url, split in spec.splits}
    for one in inputs:
        if one.urls and (split := splits.get((one.name, one.urls[0]))):
            for number in range(split.count):
                yield replace(one, split=replace(split, number=number))
        else:
            yield one


def reading_at(file: IO[bytes]) -> ReadAt:
    """For a file that can seek."""

    def read_at(offset: int, size: int) -> bytes:
        file.seek(offset)
        return file.read(size)

    return read_at


def footer_size(read_at: ReadAt, size: int) -> int:
    """With the trailer; 0 if the file is not Parquet."""
    trailer = read_at(max(0, size - TRAILER_BYTES), TRAILER_BYTES)
    length = int.from_bytes(trailer[:4], "little") + TRAILER_BYTES
    return length if trailer[4:] == MAGIC and length < size else 0


def checksum(read_at: ReadAt, size: int, stamp: str) -> str:
    """Of the size and the footer of a file. Without a stamp, samples of its data stand in for that.

    The time of a `file://` is no stamp, since each node may have a copy. So a rewrite goes
    unnoticed if it keeps the samples and every size and statistic of the footer.
    """
    footer = min(footer_size(read_at, size), FOOTER_BYTES_MAX)
    digest = hashlib.sha256(read_at(size - footer, footer))
    for number in range(0 if stamp else SAMPLES):
        digest.update(read_at(size * number // SAMPLES, min(SAMPLE_BYTES, size // SAMPLES)))
    return f"{size}-{digest.hexdigest()[:16]}"


def stamp_of_info(info: Mapping[str, Any]) -> str:
    """What the metadata of fsspec say about a file's version; empty if nothing."""
    return next((str(info[key]).strip('"') for key in STAMP_KEYS if info.get(key)), "")


def stamp_of_headers(header: Callable[[str], str | None]) -> str:
    """The validator in the headers of a response; empty if none. A weak ETag is none."""
    etag = header("ETag") or ""
    return etag if etag and not etag.startswith("W/") else header("Last-Modified") or ""
