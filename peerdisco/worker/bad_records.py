"""`BadRecords`: what one task sets aside, and the map that goes on after a record has failed.

Readers reach it as their `RowWatcher`. The job's totals are judged in
`coordination/state/bad_records.py`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain, takewhile
from typing import Any

from peerdisco.dataflow.collect import CHUNK_RECORDS, ENTRY_BYTES, columns, entry_bytes
from peerdisco.dataflow.columns import ManyRecords
from peerdisco.dataflow.errors import BadRecord, BadRow
from peerdisco.dataflow.snapshot_records import PairColumns
from peerdisco.spec.bad_records import LISTED_MAX, SetAside, TooManyBadRecords, over_count
from peerdisco.spec.masking import Mask
from peerdisco.worker.failed_record import record_text, without_addresses
from peerdisco.worker.failure import add_note, is_fault_of_record, last_line
from peerdisco.worker.inputs.early_ends import watched
from peerdisco.worker.inputs.entries import Entries
from peerdisco.worker.inputs.position import Place, rows_in
from peerdisco.worker.loading import MAP, Function
from peerdisco.worker.messages import escape_surrogates
from peerdisco_common.places import file_place
from peerdisco_common.rest.bad_records import BadRecordView

CHARACTERS_MAX = 500
"""Where the text, the error and the file name of a listed record are cut."""
IN_ERROR_MAX = 10
"""How many records the error of a task with too many names, since a failed task stores no list."""
FIRST_CHUNK_RECORDS = 32
"""A map's records for one entry are measured only from this many on."""
NOT_HELD = (
    "max_bad_records cannot skip this record: the map had yielded more for it than a task holds "
    "back. Check the record before the first yield."
)

Take = Callable[[Iterator[Any], int], Sequence[Any]]


class BadRecords:
    """The bad records of a task. `limit` is the job's `max_bad_records`.

    Attributes:
        unread: The records that were no entries: bad ones that a reader left out, and items.
    """

    def __init__(
        self, limit: float, retry_on: tuple[type[Exception], ...], entries: Callable[[], Entries]
    ) -> None:
        self._limit = limit
        self._retry_on = retry_on
        self._entries = entries
        self.skips = limit > 0
        self.count = self.unread = 0
        self.listed: list[SetAside] = []

    def follow(self, name: str, line: Callable[[], int] | None) -> None:
        self._entries().follow(name, line)

    def set_aside(
        self,
        error: Exception,
        record: object,
        *,
        count: int = 1,
        file: str = "",
        line: int = 0,
        row: int = 0,
    ) -> None:
        """See `peerdisco/functions/bad_records.py`."""
        if not (self.skips and is_fault_of_record(error, self._retry_on)):
            raise error
        if isinstance(error, BadRow):
            self.unread += count
        self._add(error, record, Place(file, line, row, count))

    def guarded(self, function: Function, take: Take, held_bytes_max: int) -> Function:
        """Wrap a map, so that what it yields for an entry is held back until it has succeeded."""
        warn = self._entries().warn

        def guarded_map(entry: Any, params: Any) -> Any:
            try:
                returned = function(entry, params)
                if type(returned) is list or not hasattr(returned, "__iter__"):
                    return returned  # it cannot fail any more, or is a mistake of the program
                return _held(iter(watched(MAP, warn, returned)), take, held_bytes_max)
            except Exception as error:
                if not is_fault_of_record(error, self._retry_on):
                    raise
                self._add(error, entry, Place(rows=rows_in(entry) or 1))
                return ()

        return guarded_map

    def _add(self, error: Exception, record: object, given: Place) -> None:
        self.count += given.rows
        if len(self.listed) < LISTED_MAX:
            file, line, row, _ = self._completed(given)
            message = without_addresses(_message(error))  # so that each attempt lists the same
            text = record_text(record, CHARACTERS_MAX + 1)
            self._list(
                SetAside(_cut(file), int(line), int(row), given.rows, _cut(text), _cut(message))
            )
        if problem := over_count(self._limit, self.count):
            too_many = TooManyBadRecords(f"{problem}. The last error: {_message(error)}")
            too_many.add_note(listing(self.listed))
            raise too_many from error

    def _list(self, one: SetAside) -> None:
        """Keep the order of a file's lines, though a reader of tables is ahead of the functions."""
        later = takewhile(
            lambda other: other.file == one.file and 0 < one.line < other.line,
            reversed(self.listed),
        )
        self.listed.insert(len(self.listed) - len(list(later)), one)

    def _completed(self, given: Place) -> Place:
        entries = self._entries()
        current = Place() if entries.are_records else entries.place
        if given.file or given.line or given.row:
            return given._replace(file=given.file or current.file)
        if current.rows != given.rows:  # it is only a part of the last entry, or several entries
            return Place(current.file)
        return current


def listing(listed: Sequence[SetAside | BadRecordView]) -> str:
    """The first bad records, for an error."""
    lines = (
        f"  {file_place(one.file, one.line, one.row, one.count) or 'a record'}: {one.error}"
        for one in listed[:IN_ERROR_MAX]
    )
    return "\n".join(["The first bad records:", *lines])


def _message(error: Exception) -> str:
    return str(error) if isinstance(error, BadRow) else last_line(error)


def _cut(text: str) -> str:
    text = Mask.current.apply(text)
    is_long = len(text) > CHARACTERS_MAX
    return escape_surrogates(f"{text[: CHARACTERS_MAX - 3]}..." if is_long else text)


def _held(records: Iterator[Any], take: Take, bytes_max: int) -> Iterable[Any]:
    """Snapshots of all records; beyond `bytes_max`, the rest follows as it is made."""
    held: list[Any] = []
    count, size = FIRST_CHUNK_RECORDS, 0
    while size <= bytes_max:
        chunk = take(records, count)
        before = len(held)
        held += zip(chunk.keys, chunk.values, strict=True) if type(chunk) is PairColumns else chunk
        if len(held) - before < count:
            return held
        count, size = min(2 * count, CHUNK_RECORDS), size + _bytes_of(chunk)
    return chain(held, _not_held(records))


def _bytes_of(chunk: Sequence[Any]) -> int:
    if all(issubclass(type(one), ManyRecords) for one in chunk):
        return sum(ENTRY_BYTES + one.table.nbytes for one in chunk)
    try:
        return len(chunk) * entry_bytes(*columns(chunk))
    except BadRecord:  # the collector reports it
        return len(chunk) * ENTRY_BYTES


def _not_held(records: Iterator[Any]) -> Iterator[Any]:
    try:
        yield from records
    except Exception as error:
        add_note(error, NOT_HELD)
        raise
