"""The most frequent keys of a map task, estimated from a sample of its records.

Pure: it does no I/O and reads no clock.

All records of a key go to one reduce task, however many partitions there are. The coordinator adds
up what the maps report (`coordination/state/forecasts.py`).
"""

from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from peerdisco.dataflow.collect import CHUNK_BYTES, columns
from peerdisco.dataflow.columns import ManyRecords
from peerdisco.dataflow.errors import SHOWN_CHARACTERS_MAX, shown
from peerdisco_common.terminal import escape_line

STEPS = (257, 1031, 4099, 16411)
"""The steps between sampled records, larger after each window. They are primes, so that a function
which yields its keys in turn is unlikely to be sampled at the same one each time."""
WINDOW_KEYS = 1024
"""Sampled keys that are counted together; fewer if they are large."""
HITS_MIN = 4
"""A key that occurs less often in a window may do so by chance."""
COUNTED_MAX = 16
REPORTED_MAX = 4


class HeavyKeys:
    """Samples a task's records to find their most frequent keys. It never fails the task."""

    def __init__(self) -> None:
        self._steps = iter(STEPS)
        self._step = next(self._steps)
        self._skip = self._step // 2
        self._window: list[Any] = []
        self._window_bytes = 0
        self._counts = Counter[str]()

    def add(self, records: Sequence[Any], record_bytes: int) -> None:
        """Sample a chunk of records, which are either pairs or `Columns` tables.

        `record_bytes` is the approximate size of one pair.
        """
        if isinstance(records[0], ManyRecords):
            for rows in records:
                self._add_rows(rows)
        elif places := self._places(len(records)):
            keys, _ = columns(records[places.start :: places.step])
            self._keep(keys, len(keys) * record_bytes)

    def heaviest(self) -> tuple[tuple[str, int], ...]:
        """Return the most frequent keys as printable strings, with estimated record counts."""
        self._count_window()
        return tuple(self._counts.most_common(REPORTED_MAX))

    def _add_rows(self, rows: Any) -> None:
        if not rows.keys or not (places := self._places(len(rows))):
            return
        with suppress(Exception):  # Arrow has values that Python lacks
            fields = [rows.table[name] for name in rows.keys]
            values = [[field[place].as_py() for place in places] for field in fields]
            keys = values[0] if len(values) == 1 else list(zip(*values, strict=True))
            self._keep(keys, sum(field.nbytes for field in fields) * len(keys) // len(rows))

    def _places(self, count: int) -> range:
        """Return which of the next `count` records to sample, and advance past them."""
        places = range(self._skip, count, self._step)
        self._skip += len(places) * self._step - count
        return places

    def _keep(self, keys: list[Any], size: int) -> None:
        self._window += keys
        self._window_bytes += size
        is_full = len(self._window) >= WINDOW_KEYS
        if is_full or self._window_bytes >= CHUNK_BYTES:
            self._count_window()
        if is_full:
            self._step = next(self._steps, self._step)

    def _count_window(self) -> None:
        window = self._window
        self._window = []
        self._window_bytes = 0
        if len(window) < HITS_MIN:
            return
        with suppress(Exception):  # the methods of a user's keys may raise anything
            for key, hits in _most_common(window):
                if hits >= HITS_MIN:
                    self._counts[_text(key)] += hits * self._step
        self._counts = Counter(dict(self._counts.most_common(COUNTED_MAX)))


def _most_common(keys: list[Any]) -> list[tuple[Any, int]]:
    try:
        return Counter(keys).most_common(COUNTED_MAX)
    except TypeError:  # lists may be keys, too
        texts = list(map(repr, keys))
        by_text = dict(zip(texts, keys, strict=True))
        return [(by_text[text], hits) for text, hits in Counter(texts).most_common(COUNTED_MAX)]


def _text(key: Any) -> str:
    text = escape_line(shown(key)).encode(errors="backslashreplace").decode()
    return text if len(text) <= SHOWN_CHARACTERS_MAX else f"{text[:SHOWN_CHARACTERS_MAX]}..."
