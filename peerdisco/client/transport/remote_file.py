"""A blob or kept output as a binary file: streamed, and resumed at another node after a failure.

A blob is named by its content, so reading can continue at the same byte of any copy, unnoticed by
the caller. The same holds for a recomputed output, since its URL names one version. If the job has
produced a different version, reading fails and says so.
"""

from __future__ import annotations

import errno
import io
import time
from collections.abc import Callable
from contextlib import ExitStack
from http.client import HTTPResponse
from typing import TYPE_CHECKING

from peerdisco.client.errors import NoCluster, Unavailable
from peerdisco.client.transport.connection import NETWORK_ERRORS
from peerdisco_common.rest.jobs import OutputView
from peerdisco_common.urls import blob_url

if TYPE_CHECKING:
    from _typeshed import WriteableBuffer

    from peerdisco.client.transport.session import Session

BUFFER_BYTES = 256 * 1024
RESUMES_WITHOUT_PROGRESS_MAX = 8
RECOMPUTE_TIMEOUT_S = 3600.0
"""How long a reader waits for a job to recompute a lost output."""
CHECK_TIMEOUT_S = 600.0
"""How long a node may take to find an output, and to read all of it for its checksum."""
PAUSE_S = 0.25


class RemoteFile(io.BufferedReader):
    """Reads one blob, or a part of it, from beginning to end.

    Args:
        path: The blob's path in the REST API.
        stop: End of the part, exclusive, at most the size of the blob; None for its end.
        relocate: Looks up the path again after a failure, for bytes that may have moved.

    Attributes:
        url: The blob's URL, as it appears in tags.
        name: The name of the file that was stored; the URL if it had none.
    """

    def __init__(
        self,
        session: Session,
        path: str,
        url: str = "",
        *,
        start: int = 0,
        stop: int | None = None,
        relocate: Callable[[], str] | None = None,
    ) -> None:
        self._stream = _Stream(session, path, start, stop, relocate)
        super().__init__(self._stream, BUFFER_BYTES)
        self.url = url or blob_url(path.rpartition("/")[2])
        self._name = self.url

    @property
    def name(self) -> str:
        return self._name

    @name.setter
    def name(self, name: str) -> None:
        self._name = name

    def __len__(self) -> int:
        """Size of the blob in bytes; opens it when nothing was read yet."""
        return self._stream.size()

    def allow_seeking(self) -> None:
        """Make a whole blob seekable. Each jump costs a connection, so it is not the default."""
        self._stream.is_seekable = True


class _Stream(io.RawIOBase):
    """The bytes of one blob, from as many responses as it takes."""

    def __init__(
        self,
        session: Session,
        path: str,
        start: int,
        stop: int | None,
        relocate: Callable[[], str] | None,
    ) -> None:
        self._session = session
        self._relocate = relocate
        self._path = path
        self._position = start
        self._stop = stop
        self._size = stop
        self._exit_stack = ExitStack()
        self._response: HTTPResponse | None = None
        self._resumes = 0
        self.is_seekable = False

    def seekable(self) -> bool:
        return self.is_seekable

    def seek(self, offset: int, whence: int = io.SEEK_SET, /) -> int:
        if not self.is_seekable:
            raise io.UnsupportedOperation("seek")
        if whence != io.SEEK_SET:
            offset += self._position if whence == io.SEEK_CUR else self.size()
        if offset < 0:
            raise OSError(errno.EINVAL, "cannot seek before the start of a blob")
        if offset != self._position:
            self.size()  # so that nothing is requested beyond the end
            self._end()
            self._position = offset
        return offset

    def readable(self) -> bool:
        return True

    def size(self) -> int:
        if self._size is None:
            self._open()
        assert self._size is not None
        return self._size

    def readinto(self, buffer: WriteableBuffer, /) -> int:
        view = memoryview(buffer).cast("B")
        while self._size is None or self._position < self._size:
            response = self._open()
            try:
                count = response.readinto(view) if self._position != self._size else 0
            except NETWORK_ERRORS:
                count = 0
            if count:
                self._position += count
                self._resumes = 0
                return count
            self._prepare_retry()
        self._end()
        return 0

    def close(self) -> None:
        self._end()
        super().close()

    def _open(self) -> HTTPResponse:
        """Return the current response, or after a failure request the remaining bytes."""
        while self._response is None:
            last = "" if self._stop is None else self._stop - 1
            whole = not self._position and self._stop is None
            headers = {} if whole else {"Range": f"bytes={self._position}-{last}"}
            try:
                self._response = self._exit_stack.enter_context(
                    self._session.stream("GET", self._path, headers=headers)
                )
            except Unavailable:
                if self._relocate is None or self._position == self._size:
                    raise
                self._prepare_retry()
                continue
            length = int(self._response.headers.get("Content-Length", "0"))
            self._size = self._position + length
        return self._response

    def _prepare_retry(self) -> None:
        if self._position == self._size:
            return
        self._end()
        self._resumes += 1
        if self._resumes > RESUMES_WITHOUT_PROGRESS_MAX:
            raise NoCluster(f"no node of the cluster could send {self._path} completely")
        if self._relocate is not None:
            self._path = self._relocate()

    def _end(self) -> None:
        self._response = None
        self._exit_stack.close()


def open_kept(session: Session, url: str) -> RemoteFile:
    """Open a `job://` URL. Raises NotFound if it cannot be recomputed, and Unavailable."""
    has_version = "@" in url.partition("://")[2].partition("/")[0]
    relocate = (lambda: _find(session, url)) if has_version else None
    return RemoteFile(session, _find(session, url), url, relocate=relocate)


def _find(session: Session, url: str) -> str:
    """Wait until a job's output can be read, and return its path in the REST API."""
    query, deadline = {"url": url, "pending": 1}, time.monotonic() + RECOMPUTE_TIMEOUT_S
    while time.monotonic() < deadline:
        found = session.call(
            "GET", "/api/v1/outputs", OutputView, query=query, timeout_s=CHECK_TIMEOUT_S
        )
        if found.path:
            return found.path
        time.sleep(PAUSE_S)  # noqa: TID251 - a client, not a node
    raise Unavailable(
        f"{url} is lost, and its job has not recomputed it within {RECOMPUTE_TIMEOUT_S:.0f} s: see "
        "the job's events, and read it again later"
    )
