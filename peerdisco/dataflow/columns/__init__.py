"""Whole tables in place of pairs: what functions yield is in `columns.py`.

Arrow does the work. Nothing here loads it until there is a table. Next: `collect.py`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from peerdisco.dataflow.collect import Collector
from peerdisco.dataflow.errors import BadRecord
from peerdisco.dataflow.segments import Segment

MISSING = (
    "tables need pyarrow and numpy, here and on the nodes that run the job: "
    "pip install 'peerdisco[arrow]'"
)
ARROW = ("__arrow_c_stream__", "__arrow_c_array__")
"""What tables have, in any library."""


class ManyRecords:
    """What stands for many records at once: Columns."""

    __slots__ = ()

    def __len__(self) -> int:
        raise NotImplementedError


class EitherCollector:
    """Takes pairs or tables: the first record of a task decides.

    Args:
        pairs: Takes pairs.
        tables: Makes what takes tables; it may raise BadRecord.
    """

    def __init__(self, pairs: Collector, tables: Callable[[], Collector]) -> None:
        self._pairs = pairs
        self._tables = tables
        self._chosen: Collector | None = None

    def add(self, pairs: Sequence[Any]) -> int:
        """See Collector."""
        if self._chosen is None:
            first = pairs[0]
            if any(hasattr(type(first), name) for name in ARROW):
                raise BadRecord(
                    f"a {type(first).__qualname__} is not a record: "
                    "yield peerdisco.Columns(table, keys=[...])"
                )
            self._chosen = self._tables() if isinstance(first, ManyRecords) else self._pairs
        return self._chosen.add(pairs)

    def finish(self) -> list[Segment]:
        """See Collector."""
        return (self._chosen or self._pairs).finish()


def record_count(records: Sequence[Any]) -> int:
    """How many records these are, of which a table has many."""
    return sum(map(len, records)) if isinstance(records[0], ManyRecords) else len(records)


@contextmanager
def arrow_needed() -> Iterator[None]:
    """Name the extra to install where Arrow is not."""
    try:
        yield
    except ImportError as error:
        raise ImportError(MISSING) from error
