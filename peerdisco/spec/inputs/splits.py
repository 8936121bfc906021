"""Splits a large file into several inputs, each with some Parquet row groups or a range of text.

The client chooses the files and notes their versions (`client/jobs/splitting.py`), and the
coordinator lists each split as an input. Only tasks decode footers (`dataflow/columns/parquet.py`).
They divide the row groups in the same way, provided that they all read the version that was noted.
For text files, see `client/jobs/text_splitting.py` and `dataflow/texts/byte_ranges.py`.
"""

from collections.abc import Iterable, Iterator

from msgspec.structs import replace

from peerdisco.messages import Input, JobSpec, Split
from peerdisco_common.range_file import ReadAt

SPLITS_MAX = 1_000_000
"""The most splits of all files of a job together."""
MAGIC = b"PAR1"
TRAILER_BYTES = 8
"""A Parquet file ends with the length of its footer, and the magic."""
TEXT_RANGE = "text-"
"""The checksum of a text file's split is this prefix and the file's size."""


def is_text_range(split: Split | None) -> bool:
    """Return True if a split is a byte range of a text file."""
    return split is not None and split.checksum.startswith(TEXT_RANGE)


def split_inputs(inputs: Iterable[Input], spec: JobSpec) -> Iterator[Input]:
    """Yield a job's inputs, replacing each large file with one input per split."""
    splits = {(name, url): split for name, url, split in spec.splits}
    for job_input in inputs:
        if job_input.urls and (split := splits.get((job_input.name, job_input.urls[0]))):
            for number in range(split.count):
                yield replace(job_input, split=replace(split, number=number))
        else:
            yield job_input


def footer_size(read_at: ReadAt, size: int) -> int:
    """Return the size of a Parquet file's footer and trailer, or 0 if the file is not Parquet."""
    trailer = read_at(max(0, size - TRAILER_BYTES), TRAILER_BYTES)
    length = int.from_bytes(trailer[:4], "little") + TRAILER_BYTES
    return length if trailer[4:] == MAGIC and length < size else 0
