"""Samples of a source: a row's number follows from the seed, its file, and its line or row."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from hashlib import blake2b
from itertools import chain, compress, islice
from typing import Any

import numpy as np
import pyarrow as pa

from peerdisco.dataset.plan.python_steps import DRAW_BITS, Draw, Read
from peerdisco.dataset.sources.decoding import first_item
from peerdisco.dataset.tables.rows import Chunk
from peerdisco_common.urls import BLOB, blob_id

ROWS_AT_ONCE = 4096
"""For rows that are objects, so many numbers are made in advance."""

Numbering = Callable[[], tuple[str, str, Callable[..., int] | int]]
"""See `ReduceInput.numbering`."""


def drawn(step: Read, decoded: Iterable[Any], numbering: Numbering) -> Iterator[Any]:
    """The rows or tables that a source's draws keep. A chunk of JSON only has them marked."""
    if not (first := list(islice(decoded := iter(decoded), 1))):
        return
    decoded, (url, file, start) = chain(first, decoded), numbering()
    if (item := first_item(file)) is not None:
        file, start = "", item
    if step.draws[0].by_blob and url.startswith(BLOB):
        file += f" {blob_id(url)}"
    if step.gives_rows:
        yield from _rows(step.draws, decoded, file, start)
        return
    for table in decoded:
        if callable(start):
            places = np.fromiter(map(start, range(len(table))), np.uint64, len(table))
        else:
            places = np.arange(start, start := start + len(table), dtype=np.uint64)
        kept = _kept(step.draws, file, places)
        if isinstance(table, Chunk):
            yield Chunk(table.columns, len(table), table.bare, kept)
        else:
            yield table.filter(pa.array(kept))


def _rows(
    draws: Sequence[Draw], rows: Iterator[Any], file: str, start: Callable[..., int] | int
) -> Iterator[Any]:
    """No row is read ahead: it may be large, and errors name the line that was read last."""
    if not callable(start):
        blocks = (np.arange(n, n + ROWS_AT_ONCE) for n in range(start, 1 << 62, ROWS_AT_ONCE))
        yield from compress(
            rows, chain.from_iterable(_kept(draws, file, b).tolist() for b in blocks)
        )
        return
    first, kept = 0, list[bool]()
    for row in rows:
        if not 0 <= (place := start()) - first < len(kept):
            first, kept = place, _kept(draws, file, np.arange(place, place + ROWS_AT_ONCE)).tolist()
        if kept[place - first]:
            yield row


def _kept(draws: Sequence[Draw], file: str, places: Any) -> Any:
    """For each place, whether its number is within all draws. The numbers are SplitMix64's."""
    kept = np.ones(len(places), bool)
    for draw in draws:
        key = blake2b(f"{draw.seed} {file}".encode(errors="backslashreplace"), digest_size=8)
        mixed = places.astype(np.uint64) * np.uint64(0x9E37_79B9_7F4A_7C15)
        mixed += np.uint64(int.from_bytes(key.digest()))
        for shift, factor in ((30, 0xBF58_476D_1CE4_E5B9), (27, 0x94D0_49BB_1331_11EB), (31, 1)):
            mixed = (mixed ^ (mixed >> np.uint64(shift))) * np.uint64(factor)
        numbers = (mixed >> np.uint64(64 - DRAW_BITS)).astype(np.int64)
        kept &= (draw.numbers.start <= numbers) & (numbers < draw.numbers.stop)
    return kept
