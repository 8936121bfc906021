"""Reads the results that a resumed map reuses from an earlier run, without unpickling them.

`peerdisco/client/items/resumption.py` decides which results to reuse, and `task.py` copies them.
"""

import io
import pickle
from bisect import bisect_right
from collections import OrderedDict
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from dataclasses import dataclass
from itertools import repeat
from typing import Any, BinaryIO

from peerdisco.dataflow.errors import CorruptRecords
from peerdisco.dataflow.record_stream import frame_at, frame_places
from peerdisco.dataflow.values.item_results import Results
from peerdisco.items.blocks import RUN, Entry, Plan, located
from peerdisco.spec.reports.counters import Counters
from peerdisco.worker.inputs.ranged_file import InputError
from peerdisco.worker.items.counts import FrameCounts, counted_by

HELD_BYTES_MAX = 32 << 20
"""The most bytes of recently read frames to keep, since the items may have been shuffled."""


@dataclass(slots=True)
class KeptResult:
    """The earlier result of an item: a plain value, or a pickle with the classes it needs."""

    value: Any
    pickled: bytes | None
    classes: dict[str, bytes]
    counters: Counters


class OldResults:
    """The results of an earlier map, for one task."""

    def __init__(self, plan: Plan, open_blob: Callable[[str], AbstractContextManager[BinaryIO]]):
        self._plan = plan
        self._open = open_blob
        self._places: dict[int, tuple[list[int], list[int]]] = {}
        self._frames: OrderedDict[tuple[int, int], tuple[int, Results, FrameCounts]] = OrderedDict()
        self._bytes = 0

    def entries(
        self, skip: int, count: int, source: Callable[[], Iterator[Entry]]
    ) -> Iterator[Entry | KeptResult]:
        """Yield the earlier result of each item, if it has one.

        For an item that must be computed, its entry from `source` is yielded instead. Raises
        InputError if an earlier result is missing.
        """
        places = self._plan.places[skip : skip + count]
        entries: Iterator[Entry] = source() if RUN in places else repeat(())
        start = end = 0
        for place, entry in zip(places, entries, strict=False):
            if place == RUN:
                yield entry
                continue
            if not start <= place < end:
                blob, position = located(place)
                first, (_, values, pickles, raised, classes), counts = self._frame(blob, position)
                start = place - position + first
                end = start + len(values)
            if place >= end or place - start in raised:
                raise InputError(
                    "the map being resumed is missing a result that it reported as finished"
                )
            counters = counted_by(counts, place - end)
            yield KeptResult(values[place - start], pickles.get(place - start), classes, counters)

    def _frame(self, blob: int, position: int) -> tuple[int, Results, FrameCounts]:
        """Return the first position, results and counts of the frame that contains a position."""
        if blob not in self._places:
            self._places[blob] = self._read(blob, frame_places)
        firsts, offsets = self._places[blob]
        number = bisect_right(firsts, position) - 1
        if (key := (blob, number)) not in self._frames:
            while self._bytes > HELD_BYTES_MAX:
                self._bytes -= self._frames.popitem(last=False)[1][0]
            data = self._read(blob, lambda file: frame_at(file, offsets[number]))
            results = pickle.load(file := io.BytesIO(data))  # noqa: S301 - a worker wrote it
            counts: FrameCounts = pickle.load(file) if file.tell() < len(data) else ([], [])  # noqa: S301
            self._frames[key] = len(data), results, counts
            self._bytes += len(data)
        self._frames.move_to_end(key)
        return firsts[number], *self._frames[key][1:]

    def _read(self, blob: int, read: Callable[[BinaryIO], Any]) -> Any:
        url, _ = self._plan.results[blob]
        try:
            with self._open(url) as file:
                return read(file)
        except (OSError, CorruptRecords) as error:
            raise InputError(f"cannot read the earlier results {url}: {error}") from error
