"""`FencedLog`: an append-only log in a tag, which only the newest attempt of a run can extend.

Every append is a compare-and-set on the tag's version. A new attempt begins by appending its
number, so the next append of any earlier attempt fails.
"""

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http import HTTPStatus

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import NoCluster, NotFound, Refused, Unavailable
from peerdisco.client.opening import read_blob
from peerdisco.client.resolve import connect
from peerdisco.client.steps.current import Attempt
from peerdisco.client.transport.session import Session
from peerdisco.spec.reports import run_logs
from peerdisco_common.urls import BLOB

OUTAGE_S_MAX = 600.0
"""How long an attempt waits for an unreachable cluster before it gives up."""
INLINE_BYTES_MAX = 2048
"""A larger record is stored as a blob."""
CLAIMS_MAX = 20
"""How often a new attempt tries to claim a log to which an earlier attempt is still appending."""


class Interrupted(Exception):
    """Raised if a run's current attempt must stop, although the user's program has not failed."""


class FencedLog:
    """An append-only log, stored in a tag, that only a run's latest attempt can write to.

    The constructor reads the log and claims it. All methods are thread-safe, and may raise
    Interrupted.

    Attributes:
        earlier: The entries that earlier attempts have written, oldest first.
    """

    def __init__(self, tag: str, attempt: Attempt) -> None:
        self.cluster = Cluster(Session(connect().session.target, retry_timeout_s=OUTAGE_S_MAX))
        self.earlier: list[str] = []
        self._tag = tag
        self._attempt = attempt
        self._version = 0
        self._lock = threading.Lock()
        with self._interrupting():
            self._claim()

    def records(self) -> Iterator[bytes]:
        """Yield the records that earlier attempts have written."""
        with self._interrupting():
            for entry in filter(run_logs.is_record, self.earlier):
                if entry.startswith(BLOB):
                    yield read_blob(self.cluster, entry)
                else:
                    yield run_logs.decode_inline(entry)

    def append(self, record: bytes, *markers: str) -> None:
        """Append a record and any marker entries to the log, atomically and durably."""
        with self._interrupting():
            if len(record) <= INLINE_BYTES_MAX:
                entry = run_logs.encode_inline(record)
            else:
                entry = self.cluster.put_blob(record, owner=self._attempt.run).url
            self._append_entries([entry, *markers])

    def append_marker(self, marker: str) -> None:
        """Append a marker entry to the log, durably."""
        with self._interrupting():
            self._append_entries([marker])

    def _claim(self) -> None:
        for tries_left in reversed(range(CLAIMS_MAX)):
            self._read()
            numbers = map(int, run_logs.find_markers(self.earlier, run_logs.ATTEMPT))
            if run_logs.CLOSED in self.earlier or max(numbers, default=0) > self._attempt.number:
                raise Interrupted(
                    "the run has ended, or was restarted and a newer attempt has replaced this "
                    "process"
                )
            try:
                self._append_entries([f"{run_logs.ATTEMPT}{self._attempt.number}"])
                return
            except Refused as error:
                if error.status != HTTPStatus.CONFLICT or not tries_left:
                    raise

    def _read(self) -> None:
        try:
            tag = self.cluster.tag(self._tag)
        except NotFound:
            return
        self._version = tag.version
        self.earlier = [urls[0] for urls in reversed(tag.urls)]

    def _append_entries(self, entries: list[str]) -> None:
        newest_first = [[entry] for entry in reversed(entries)]
        with self._lock:
            tag = self.cluster.append(
                self._tag,
                newest_first,
                if_version=self._version,
                owner=self._attempt.run,
                brief=True,
            )
            self._version = tag.version

    @contextmanager
    def _interrupting(self) -> Iterator[None]:
        try:
            yield
        except (NoCluster, Unavailable, Refused) as error:
            raise Interrupted(f"cannot use the run's log in {self._tag}: {error}") from None
