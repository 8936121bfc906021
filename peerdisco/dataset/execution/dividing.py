"""Moves rows to the small tasks of a parallel step, together with their places in the input files.

The places travel as three extra columns, so that errors and bad records can still name a file and
a line. Python objects are pickled one by one, so that a table can be cut between any two rows.
"""

from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any

import numpy as np
import pyarrow as pa

from peerdisco.dataset.plan.python_steps import Reject
from peerdisco.dataset.plan.sql_steps import Step
from peerdisco.dataset.tables.rows import OBJECTS_MAX, PICKLES
from peerdisco.errors import BadQuery
from peerdisco.program import enums
from peerdisco.worker.failure import is_damaged_image, last_line
from peerdisco.worker.inputs.position import Place
from peerdisco.worker.messages import escape_surrogates

PLACE_COLUMNS = ["peerdisco: file", "peerdisco: line", "peerdisco: row"]
PICKLED_BYTES_MAX = 4 << 20
"""A table of pickled rows ends when it reaches this size."""


def pickle_each_row(
    rows: Iterable[Any], locate: Callable[[], Place], step: Step, reject: Reject
) -> Iterator[pa.Table]:
    """Convert the Python rows that `step` produces to tables with places. Raises BadQuery."""
    pickles: list[bytes] = []
    places: list[Place] = []
    size = 0
    for row in rows:
        try:
            pickles.append(enums.dumps([row]))
        except MemoryError:
            raise
        except Exception as error:
            if is_damaged_image(error):  # Pillow decodes an opened image only when it is pickled.
                reject(error, row)
                continue
            raise BadQuery(
                f"a row from the step '{step}' cannot be pickled, so it cannot move to the tasks "
                f"of the parallel step after it ({last_line(error)}). Return plain data, such as "
                "bytes instead of an open file, or combine the two functions into one"
            ) from None
        places.append(locate())
        size += len(pickles[-1])
        if size >= PICKLED_BYTES_MAX or len(pickles) >= OBJECTS_MAX:
            yield add_places(pa.table([pickles], schema=PICKLES), places)
            pickles, places, size = [], [], 0
    if pickles:
        yield add_places(pa.table([pickles], schema=PICKLES), places)


def add_places(table: pa.Table, places: Sequence[Place]) -> pa.Table:
    """Append the place of each row to a table that has rows."""
    files, lines, rows, _ = zip(*places, strict=True)
    names = pa.array(map(escape_surrogates, files), pa.string()).dictionary_encode()
    return _append(table, names, lines, rows)


def add_places_in_file(table: pa.Table, locate: Callable[[int], Place]) -> pa.Table:
    """Append places to a table whose rows come from one file. `locate` takes a row's index."""
    count = len(table)
    first = locate(0)
    if first.line and locate(count - 1).line != first.line + count - 1:  # Some rows span lines.
        return add_places(table, list(map(locate, range(count))))
    names = pa.DictionaryArray.from_arrays(np.zeros(count, "i4"), [escape_surrogates(first.file)])
    lines, rows = (start + np.arange(count) * bool(start) for start in (first.line, first.row))
    return _append(table, names, lines, rows)


def _append(table: pa.Table, names: pa.Array, lines: Any, rows: Any) -> pa.Table:
    columns = names, pa.array(lines, pa.int64()), pa.array(rows, pa.int64())
    for name, column in zip(PLACE_COLUMNS, columns, strict=True):
        table = table.append_column(name, column)
    return table


def cut_tables(tables: Iterable[pa.Table], sizes: Sequence[int]) -> Iterator[tuple[int, pa.Table]]:
    """Cut tables into consecutive pieces of the given sizes, and yield them with their numbers."""
    number = -1
    room = 0
    for table in tables:
        start = 0
        while start < len(table):
            if not room:
                number += 1
                room = sizes[number]
            piece = table.slice(start, room)
            yield number, piece
            start += len(piece)
            room -= len(piece)


class ArrivedPlaces:
    """The places of the rows that a small task has received, by the index of each row."""

    def __init__(self) -> None:
        self._tables: list[pa.Table] = []
        self._starts = [0]
        self._files: set[str] = set()

    def take_from(self, table: pa.Table) -> pa.Table:
        """Keep the places of a table's rows, and return the table without them."""
        # The copy does not keep the buffer of the whole table in memory.
        places = table.select(PLACE_COLUMNS).take(np.arange(len(table)))
        self._tables.append(places)
        self._starts.append(self._starts[-1] + len(table))
        self._files.update(places[0].unique().to_pylist())
        return table.drop_columns(PLACE_COLUMNS)

    def locate(self, index: int) -> Place:
        number = bisect_right(self._starts, index) - 1
        offset = index - self._starts[number]
        return Place(*(column[offset].as_py() for column in self._tables[number].columns))

    @property
    def only_file(self) -> str:
        """The file from which all rows so far have come, or an empty string."""
        return next(iter(self._files)) if len(self._files) == 1 else ""
