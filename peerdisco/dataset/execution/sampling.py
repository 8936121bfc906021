"""Reproducible sampling of the rows of a source.

Each row gets a pseudo-random number that depends only on the seed, the file and the row's position
in the file. A sample keeps the rows whose numbers fall into its range.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from hashlib import blake2b
from itertools import chain, compress, islice
from typing import Any

import numpy as np
import pyarrow as pa

from peerdisco.dataflow.columns.selecting import filter_rows
from peerdisco.dataset.plan.python_steps import DRAW_BITS, Draw, Read
from peerdisco.dataset.sources.decoding import first_item
from peerdisco.dataset.tables.rows import Chunk
from peerdisco_common.urls import BLOB, blob_id

ROWS_AT_ONCE = 4096
"""The number of random numbers to generate at a time when sampling Python objects."""

type Numbering = Callable[[], tuple[str, str, Callable[..., int] | int]]
"""A callback that returns the input's URL, file name and row position.

See `ReduceInput.numbering`.
"""


def sample_source(step: Read, decoded: Iterable[Any], numbering: Numbering) -> Iterator[Any]:
    """Yield a random sample of a source's rows, as configured in the `Read` step.

    In a JSON chunk, the sampled rows are only marked, because schema inference needs all rows.
    """
    decoded = iter(decoded)
    first = list(islice(decoded, 1))
    if not first:
        return
    decoded = chain(first, decoded)
    url, file, start = numbering()
    item = first_item(file)
    if item is not None:
        file = ""
        start = item
    if step.draws[0].by_blob and url.startswith(BLOB):
        file += f" {blob_id(url)}"
    if step.gives_rows:
        yield from _sample_rows(step.draws, decoded, file, start)
        return
    for table in decoded:
        if not step.draws[0].numbers:  # Schema inference keeps no row, so it needs no lines.
            positions = np.zeros(len(table), np.uint64)
        elif callable(start):
            positions = np.fromiter(map(start, range(len(table))), np.uint64, len(table))
        else:
            positions = np.arange(start, start + len(table), dtype=np.uint64)
            start += len(table)
        kept = _sample_mask(step.draws, file, positions)
        if isinstance(table, Chunk):
            yield Chunk(table.columns, len(table), table.bare, kept)
        else:
            yield filter_rows(table, pa.array(kept))


def _sample_rows(
    draws: Sequence[Draw], rows: Iterator[Any], file: str, start: Callable[..., int] | int
) -> Iterator[Any]:
    """Yield the sampled rows without reading ahead.

    Rows may be large, and error messages refer to the line that was read last.
    """
    if not callable(start):
        blocks = (np.arange(n, n + ROWS_AT_ONCE) for n in range(start, 1 << 62, ROWS_AT_ONCE))
        yield from compress(
            rows, chain.from_iterable(_sample_mask(draws, file, block).tolist() for block in blocks)
        )
        return
    first = 0
    kept = list[bool]()
    for row in rows:
        position = start()
        if not 0 <= position - first < len(kept):
            first = position
            kept = _sample_mask(draws, file, np.arange(position, position + ROWS_AT_ONCE)).tolist()
        if kept[position - first]:
            yield row


def _sample_mask(draws: Sequence[Draw], file: str, positions: Any) -> Any:
    """Return a boolean mask of the row positions that every sample keeps, using SplitMix64."""
    kept = np.ones(len(positions), bool)
    for draw in draws:
        key = blake2b(f"{draw.seed} {file}".encode(errors="backslashreplace"), digest_size=8)
        mixed = positions.astype(np.uint64) * np.uint64(0x9E37_79B9_7F4A_7C15)
        mixed += np.uint64(int.from_bytes(key.digest()))
        for shift, factor in ((30, 0xBF58_476D_1CE4_E5B9), (27, 0x94D0_49BB_1331_11EB), (31, 1)):
            mixed = (mixed ^ (mixed >> np.uint64(shift))) * np.uint64(factor)
        numbers = (mixed >> np.uint64(64 - DRAW_BITS)).astype(np.int64)
        kept &= (draw.numbers.start <= numbers) & (numbers < draw.numbers.stop)
    return kept
