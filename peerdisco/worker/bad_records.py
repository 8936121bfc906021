"""Tracks the bad records that a task skips, as allowed by `max_bad_records`.

It also lets a map continue after its function has failed on a record, if `evidence.py` blames
that record.

Readers report to `BadRecords` through the `RowWatcher` interface. The job's totals are checked in
`coordination/state/transitions/job.py`.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain, takewhile
from typing import Any

from peerdisco.dataflow.collect import CHUNK_RECORDS, ENTRY_BYTES, columns, entry_bytes
from peerdisco.dataflow.columns import ManyRecords
from peerdisco.dataflow.errors import BadRecord, BadRow
from peerdisco.dataflow.snapshot_records import PairColumns
from peerdisco.spec.bad_records import LISTED_MAX, SetAside, TooManyBadRecords, over_count
from peerdisco.spec.reports.masking import Mask
from peerdisco.worker.evidence import Evidence
from peerdisco.worker.failed_record import record_text, without_addresses
from peerdisco.worker.failure import (
    add_note,
    describe_line,
    find_raising_line,
    is_fault_of_record,
    last_line,
)
from peerdisco.worker.inputs.early_ends import watch_early_end
from peerdisco.worker.inputs.entries import Entries
from peerdisco.worker.inputs.position import Place, rows_in
from peerdisco.worker.loading import MAP, Function
from peerdisco.worker.messages import escape_surrogates
from peerdisco_common.places import file_place
from peerdisco_common.rest.bad_records import BadRecordView

CHARACTERS_MAX = 500
"""The length at which the text, error message and file name of a bad record are truncated."""
IN_ERROR_MAX = 10
"""How many bad records a task's error message lists, since a failed task stores no list."""
FIRST_CHUNK_RECORDS = 32
"""A map's records for one entry are measured only from this many on."""
NOT_HELD = (
    "max_bad_records cannot skip this record: the map had already yielded more output for it than "
    "a task can take back. Check the record before the first yield."
)

type Take = Callable[[Iterator[Any], int], Sequence[Any]]


class BadRecords:
    """The bad records of a task. `limit` is the job's `max_bad_records`.

    Attributes:
        unread: The records that were no entries: bad ones that a reader left out, and items.
    """

    def __init__(
        self,
        limit: float,
        retry_on: tuple[type[Exception], ...],
        entries: Callable[[], Entries],
        sources: Callable[[], Iterable[bytes]],
    ) -> None:
        self._limit = limit
        self._retry_on = retry_on
        self._entries = entries
        self._sources = sources
        self._code: dict[tuple[str, int], str] = {("", 0): ""}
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
        """Skip and count a bad record, or raise `error` if the record may not be skipped."""
        if not (self.skips and is_fault_of_record(error, self._retry_on)):
            raise error
        if isinstance(error, BadRow):
            self.unread += count
        self._add(error, record, Place(file, line, row, count))

    def guarded(
        self, function: Function, evidence: Evidence, take: Take, held_bytes_max: int
    ) -> Function:
        """Wrap a map function so that a call's output is withheld until the call succeeds."""

        def guarded_map(entry: Any, params: Any) -> Any:
            try:
                returned = function(entry, params)
                # A list cannot fail any more, and what is no iterable is a mistake of the program.
                if type(returned) is not list and hasattr(returned, "__iter__"):
                    records = iter(watch_early_end(MAP, returned))
                    returned = _buffer_records(records, take, held_bytes_max)
            except Exception as error:
                rows = rows_in(entry) or 1
                evidence.note_failure(error, rows)
                if not is_fault_of_record(error, self._retry_on):
                    raise
                self._add(error, entry, Place(rows=rows))
                return ()
            evidence.note_success()
            return returned

        return guarded_map

    def _add(self, error: Exception, record: object, given: Place) -> None:
        self.count += given.rows
        if len(self.listed) < LISTED_MAX:
            file, line, row, _ = self._complete_place(given)
            message = without_addresses(_message(error))  # so that each attempt lists the same
            text = record_text(record, CHARACTERS_MAX + 1)
            self._list(
                SetAside(
                    _truncate(file),
                    int(line),
                    int(row),
                    given.rows,
                    _truncate(text),
                    _truncate(message),
                    "" if isinstance(error, BadRow) else self._find_code(error),
                )
            )
        if problem := over_count(self._limit, self.count):
            too_many = TooManyBadRecords(f"{problem}. The last error: {_message(error)}")
            too_many.add_note(listing(self.listed))
            raise too_many from error

    def _find_code(self, error: Exception) -> str:
        place = find_raising_line(error)
        if place not in self._code:  # Unpacking the sources for every record would be slow.
            self._code[place] = _truncate(describe_line(*place, self._sources()))
        return self._code[place]

    def _list(self, record: SetAside) -> None:
        """Add a bad record to the list, keeping the list in the order of line numbers.

        Records can be reported out of order, because table readers run ahead of the job's
        functions.
        """
        later = takewhile(
            lambda other: other.file == record.file and 0 < record.line < other.line,
            reversed(self.listed),
        )
        self.listed.insert(len(self.listed) - len(list(later)), record)

    def _complete_place(self, given: Place) -> Place:
        entries = self._entries()
        current = Place() if entries.are_records and not entries.pinned else entries.place
        if given.file or given.line or given.row:
            return given._replace(file=given.file or current.file)
        if current.rows != given.rows:  # it is only a part of the last entry, or several entries
            return Place(current.file)
        return current


def listing(listed: Sequence[SetAside | BadRecordView]) -> str:
    """Format the first few bad records as lines for an error message."""
    lines = (
        f"  {file_place(bad.file, bad.line, bad.row, bad.count) or 'a record'}: {bad.error}"
        for bad in listed[:IN_ERROR_MAX]
    )
    return "\n".join(["The first bad records:", *lines])


def _message(error: Exception) -> str:
    return str(error) if isinstance(error, BadRow) else last_line(error)


def _truncate(text: str) -> str:
    text = Mask.current.apply(text)
    is_long = len(text) > CHARACTERS_MAX
    return escape_surrogates(f"{text[: CHARACTERS_MAX - 3]}..." if is_long else text)


def _buffer_records(records: Iterator[Any], take: Take, bytes_max: int) -> Iterable[Any]:
    """Copy records into a list up to `bytes_max`, and stream the rest without buffering."""
    held: list[Any] = []
    count = FIRST_CHUNK_RECORDS
    size = 0
    while size <= bytes_max:
        chunk = take(records, count)
        before = len(held)
        held += zip(chunk.keys, chunk.values, strict=True) if type(chunk) is PairColumns else chunk
        if len(held) - before < count:
            return held
        count = min(2 * count, CHUNK_RECORDS)
        size = size + _bytes_of(chunk)
    return chain(held, _stream_remainder(records))


def _bytes_of(chunk: Sequence[Any]) -> int:
    if all(issubclass(type(record), ManyRecords) for record in chunk):
        return sum(ENTRY_BYTES + record.table.nbytes for record in chunk)
    try:
        return len(chunk) * entry_bytes(*columns(chunk))
    except BadRecord:  # the collector reports it
        return len(chunk) * ENTRY_BYTES


def _stream_remainder(records: Iterator[Any]) -> Iterator[Any]:
    try:
        yield from records
    except Exception as error:
        add_note(error, NOT_HELD)
        raise
