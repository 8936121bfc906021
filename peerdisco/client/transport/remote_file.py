"""Streams a blob or job output as a binary file, resuming on another node after a failure.

A blob is named by its content, so reading can continue at the same offset in any replica without
the caller noticing. The same is true of a recomputed output, because its URL names one version. If
the job has produced a different version, reading fails with an error.
"""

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
"""How long a node may take to find an output and to compute its checksum."""
PAUSE_S = 0.25


class RemoteFile(io.BufferedReader):
    """A binary file that reads a blob, or a byte range of a blob, sequentially.

    Args:
        path: The blob's path in the REST API.
        stop: The exclusive end of the range, at most the blob's size, or None to read to the end.
        relocate: A function that looks up the path again after a failure, for data that can move.

    Attributes:
        url: The blob's URL, as it appears in tags.
        name: The name of the file that was stored; the URL if it had none.
    """

    name: str = ""  # This hides the read-only attribute of `BufferedReader`.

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
        self.name = self.url

    def __len__(self) -> int:
        """Return the blob's size in bytes, sending a request if nothing has been read yet."""
        return self._stream.size()

    def allow_seeking(self) -> None:
        """Make a whole blob seekable.

        This is not the default, as each seek costs a new connection.
        """
        self._stream.is_seekable = True


class _Stream(io.RawIOBase):
    """A raw stream of one blob's bytes, which requests the rest whenever a response breaks off."""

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
            self._close_response()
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
        self._close_response()
        return 0

    def close(self) -> None:
        self._close_response()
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
        self._close_response()
        self._resumes += 1
        if self._resumes > RESUMES_WITHOUT_PROGRESS_MAX:
            raise NoCluster(f"no node of the cluster could send {self._path} completely")
        if self._relocate is not None:
            self._path = self._relocate()

    def _close_response(self) -> None:
        self._response = None
        self._exit_stack.close()


def open_kept(session: Session, url: str) -> RemoteFile:
    """Open a job's output by its `job://` URL. Raises Unavailable, or NotFound if it is gone."""
    has_version = "@" in url.partition("://")[2].partition("/")[0]
    relocate = (lambda: _wait_for_output(session, url)) if has_version else None
    return RemoteFile(session, _wait_for_output(session, url), url, relocate=relocate)


def _wait_for_output(session: Session, url: str) -> str:
    """Wait until a job's output can be read, and return its path in the REST API."""
    query = {"url": url, "pending": 1}
    deadline = time.monotonic() + RECOMPUTE_TIMEOUT_S
    while time.monotonic() < deadline:
        output = session.call(
            "GET", "/api/v1/outputs", OutputView, query=query, timeout_s=CHECK_TIMEOUT_S
        )
        if output.path:
            return output.path
        time.sleep(PAUSE_S)  # noqa: TID251 - a client, not a node
    raise Unavailable(
        f"{url} is lost, and its job has not recomputed it within {RECOMPUTE_TIMEOUT_S:.0f} s: see "
        "the job's events, and read it again later"
    )
