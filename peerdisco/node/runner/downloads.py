"""Downloads an attempt's inputs while its worker is already reading them.

Such an input is called a *stream*. It is downloaded to the spool in ranges called *windows*. The
spool normally holds three windows of a stream: the one being read, the previous one and the next
one. A slow task therefore slows its download, holds no idle connection, and uses a bounded amount
of disk space however large its inputs are. If a worker keeps seeking backwards, all windows are
kept.

For a large input, a mover (a data transfer process) fills the windows, and the daemon fetches any
bytes that the mover did not deliver. The worker's side is in `worker/inputs/input_streams.py`.
"""

import asyncio
import math
from collections import Counter
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator, Sequence
from contextlib import aclosing, contextmanager, suppress
from functools import partial

import msgspec

from peerdisco.node.runner.config import ExecutionConfig
from peerdisco.node.runner.spool import PIECE_BYTES, Move, Spool, SpoolFile, SpoolFull
from peerdisco.worker.messages import Extent, ExtentWanted, Stream
from peerdisco_common.background import Spawn
from peerdisco_common.backoff import Backoff

WINDOWS_HELD = 3
FETCHES_OF_WINDOW_MAX = 2
"""If a window is fetched more often than this, all windows of its input are kept from then on."""
FILE_WINDOW_BYTES_MAX = 32 << 20
"""The largest download window for an input of the job, which may be read only in part."""
INLINE_BYTES_MAX = 1 << 20
"""Small streams are sent to the worker in a message, without a file, up to this total per
attempt."""

type Source = Callable[[int, int], AsyncGenerator[bytes]]
"""Takes an offset and a size, and yields that range of an input. After a ConnectionError, it is
called again for the remaining bytes."""


type Copy = Callable[[SpoolFile], Awaitable[None]]
"""Writes the current version of a whole input to a file."""


class OtherVersion(OSError):
    """Raised when a task's remote input file changes while it is being downloaded."""


class SourceFailed(Exception):
    """Raised when reading a task's remote input fails. `error` is the original exception.

    Failures of the local disk are not wrapped, so callers can tell the two apart.
    """

    def __init__(self, error: Exception) -> None:
        super().__init__(str(error))
        self.error = error


async def with_retries[T](fetch: Callable[[], Awaitable[T]], config: ExecutionConfig) -> T:
    """Call `fetch`, retry with backoff after a ConnectionError, and return its result."""
    backoff = Backoff(config.fetch_pause_s, math.inf)
    for _ in range(config.fetch_tries - 1):
        try:
            return await fetch()
        except ConnectionError:
            await asyncio.sleep(backoff.next())
    return await fetch()


class _Window(msgspec.Struct):
    """One byte range of a task's input, which is being downloaded to its own temporary file.

    `arrived` counts the bytes that have been written so far.
    """

    path: str = ""
    arrived: int = 0
    error: Exception | None = None
    is_over: bool = False
    changed: asyncio.Event = msgspec.field(default_factory=asyncio.Event)

    def note(self, file: SpoolFile) -> None:
        self.arrived = file.size
        self.changed.set()


class _Download(msgspec.Struct):
    """The download state of one task input, including the byte ranges that are already on disk."""

    size: int
    source: Source
    window_bytes: int
    windows: dict[int, _Window] = msgspec.field(default_factory=dict)
    fetches: Counter[int] = msgspec.field(default_factory=Counter)
    keeps_all: bool = False
    copy: Copy | None = None
    move: Move | None = None
    exact: _Window | None = None


class Downloads:
    """Downloads one task attempt's inputs range by range, while the task is reading them.

    Attributes:
        window_bytes: The size of each downloaded range, for inputs that are added from now on; see
            `expect`.
        turns: Limits how many inputs are downloaded at the same time.
    """

    def __init__(self, spool: Spool, spawn: Spawn, config: ExecutionConfig) -> None:
        self.spool = spool
        self._spawn = spawn
        self._config = config
        self._downloads: dict[int, _Download] = {}
        self._count = 0
        self._files = 0
        self._inline_bytes = min(INLINE_BYTES_MAX, config.fetch_buffer_bytes)
        self.turns = asyncio.Semaphore(config.fetches_max)
        self.expect(1)

    def expect(self, streams: int) -> None:
        """Choose the size of download ranges, given the number of inputs (`streams`).

        The size is chosen so that all of these inputs can be buffered on disk at once.
        """
        buffer = self._config.fetch_buffer_bytes
        fair_bytes = buffer // (WINDOWS_HELD * max(1, streams))
        self.window_bytes = max(fair_bytes, min(PIECE_BYTES, buffer))

    def local(self, extents: Sequence[Extent]) -> Stream:
        """Return a stream that concatenates `extents`, which are byte ranges of local files."""
        self._count += 1
        return Stream(self._count, sum(extent.size for extent in extents), tuple(extents))

    async def add(
        self,
        size: int,
        source: Source,
        *,
        begun: AsyncGenerator[bytes] | None = None,
        window_bytes: int = 0,
        move: Move | None = None,
    ) -> Stream:
        """Start to download a task's input, and return the stream from which the task reads it.

        The input is downloaded in ranges of `window_bytes`. If the request for the first range was
        already sent, pass its response as `begun`. A small input is downloaded at once, so this
        call may raise any error of `source`.
        """
        self._count += 1
        number = self._count
        window_bytes = window_bytes or self.window_bytes
        if size <= min(self._inline_bytes, window_bytes):
            self._inline_bytes -= size
            async with aclosing(begun or source(0, size)) as pieces:
                data = b"".join([piece async for piece in pieces])
            if len(data) != size:
                raise ConnectionResetError(f"received {len(data)} of {size} bytes")
            return Stream(number, size, data=data)
        download = self._downloads[number] = _Download(size, source, window_bytes, move=move)
        self._fetch(download, 0, begun)
        return Stream(number, size)

    def add_file(
        self, size: int, source: Source, copy: Copy, block_bytes: int = 1, move: Move | None = None
    ) -> Stream:
        """Register a job's input file as a stream that is downloaded only when the task reads it.

        Returns the new stream.
        """
        self._count += 1
        window_bytes = min(self.window_bytes, FILE_WINDOW_BYTES_MAX)
        window_bytes = window_bytes // block_bytes * block_bytes or window_bytes
        self._downloads[self._count] = _Download(size, source, window_bytes, copy=copy, move=move)
        return Stream(self._count, size, block_bytes=block_bytes)

    async def extent(self, wanted: ExtentWanted) -> Extent:
        """Wait until the input bytes that a task wants are on disk, and return their file range.

        An empty range means that the remote input has changed, so the worker must request a
        complete new copy. Raises SourceFailed, or OSError if the local disk cannot be written.
        """
        download = self._downloads[wanted.stream]
        download.keeps_all |= wanted.keep
        try:
            if wanted.is_whole:
                return await self._copy_whole(download)
            if wanted.size:
                return await self._fetch_exact(download, wanted.offset, wanted.size)
            return await self._wait_for_window(download, wanted)
        except SourceFailed as failed:
            if isinstance(failed.error, OtherVersion) and not wanted.keep:
                return Extent("", 0, 0)
            raise

    async def _copy_whole(self, download: _Download) -> Extent:
        assert download.copy is not None
        self._files += 1
        async with self.spool.creating(f"whole-{self._files}") as file:
            try:
                await download.copy(file)
            except SpoolFull:
                raise
            except Exception as error:  # any error of a source
                raise SourceFailed(error) from error
        return Extent(file.path, 0, file.size)

    async def _fetch_exact(self, download: _Download, offset: int, size: int) -> Extent:
        """Download `size` bytes of an input from `offset`, without reading ahead.

        Returns their location on disk. The file from the previous call for this input is deleted.
        """
        if download.exact is not None:
            await self.spool.remove(download.exact.path, download.exact.arrived)
        window = download.exact = _Window()
        await self._fill(download, offset, size, window)
        if window.error is not None:
            raise window.error
        return Extent(window.path, 0, window.arrived)

    async def _wait_for_window(self, download: _Download, wanted: ExtentWanted) -> Extent:
        """Wait until an input is downloaded at `wanted.offset`, and return that file range.

        This also prefetches the input's next range, and deletes the files of ranges that are far
        away.
        """
        number, within = divmod(wanted.offset, download.window_bytes)
        start, stop = wanted.within
        needed = range(0)
        if stop:
            needed = range(start // download.window_bytes, -(-stop // download.window_bytes) + 1)
        window = download.windows.get(number) or self._fetch(download, number)
        has_next = (number + 1) * download.window_bytes < download.size
        if has_next and number + 1 not in download.windows:
            self._fetch(download, number + 1)
        for other_number, other in list(download.windows.items()):
            is_distant = abs(other_number - number) > 1 and other_number not in needed
            if is_distant and other.is_over and not download.keeps_all:
                del download.windows[other_number]
                await self.spool.remove(other.path, other.arrived)
        while window.arrived <= within:
            if window.error is not None:
                raise window.error
            window.changed.clear()
            await window.changed.wait()
        return Extent(window.path, within, window.arrived - within)

    def _fetch(
        self, download: _Download, number: int, begun: AsyncGenerator[bytes] | None = None
    ) -> _Window:
        download.fetches[number] += 1
        # A reader that keeps seeking backwards would otherwise download the same bytes endlessly.
        download.keeps_all |= download.fetches[number] > FETCHES_OF_WINDOW_MAX
        window = download.windows[number] = _Window()
        size = download.window_bytes
        self._spawn(self._fill(download, number * size, size, window, begun))
        return window

    async def _fill(
        self,
        download: _Download,
        start: int,
        size: int,
        window: _Window,
        begun: AsyncGenerator[bytes] | None = None,
    ) -> None:
        """Download `size` bytes of an input, from `start`, into the temporary file of `window`.

        An error is not raised here. It is stored in `window`, and raised when those bytes are read.
        """
        size = min(size, download.size - start)

        async def fetch_rest() -> None:
            nonlocal begun
            pieces = begun or download.source(start + file.size, size - file.size)
            begun = None  # A retry must request the remaining bytes anew.
            await _copy(pieces, file, window)
            if file.size != size:
                raise ConnectionResetError(f"received {file.size} of {size} bytes")

        self._files += 1
        try:
            file = await self.spool.create(f"window-{self._files}")
            window.path = file.path
            try:
                if download.move is not None:
                    with _blame_spool():
                        await file.move(download.move, start, size, partial(window.note, file))
                if file.size < size:
                    await with_retries(fetch_rest, self._config)
            except _SpoolFailed as failed:
                window.error = failed.args[0]
            except Exception as error:  # any error of a source
                window.error = SourceFailed(error)
            finally:
                await file.close()
        except OSError as error:
            window.error = error
        finally:
            window.is_over = True
            window.changed.set()
            if begun is not None:
                with suppress(OSError):
                    await begun.aclose()


class _SpoolFailed(Exception):
    """Wraps an OSError from the local disk, so that it is not mistaken for a download error."""


@contextmanager
def _blame_spool() -> Iterator[None]:
    """Re-raise any OSError from the `with` block as a failure of the local disk."""
    try:
        yield
    except OSError as error:
        raise _SpoolFailed(error) from None


async def _copy(pieces: AsyncGenerator[bytes], file: SpoolFile, window: _Window) -> None:
    async with aclosing(pieces):
        async for piece in pieces:
            with _blame_spool():
                await file.write(piece)
            window.note(file)
