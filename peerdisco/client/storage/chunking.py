"""Uploads inputs as chunks, each of which can be read independently.

Several inputs, and the parts of a large text file, are processed in parallel. Unsent chunks are
kept in a limited number of temporary files, so memory use does not depend on the size of chunks or
inputs. `chunk_contents.py` decides what goes into a chunk.
"""

import os
import tempfile
import threading
from codecs import BOM_UTF8
from collections.abc import Callable, Container, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial
from itertools import accumulate
from pathlib import Path
from typing import Any, BinaryIO, cast

from peerdisco.client.cluster import Cluster
from peerdisco.client.decompression import decompressed, format_of, report_damage, spooled
from peerdisco.client.errors import BadInput
from peerdisco.client.storage.chunk_contents import (
    Chunking,
    MakeWriter,
    TextWarnings,
    split_contents,
    split_lines,
)
from peerdisco.client.storage.chunk_writers import Format
from peerdisco.client.storage.chunks import Piece, Stopped, chunk_sizes, cut, whole
from peerdisco.client.storage.entries import entry_of
from peerdisco.client.storage.sources import COPY_BYTES, UploadSource
from peerdisco.client.storage.updating import NewFile
from peerdisco.client.storage.upload import identify_blob
from peerdisco.client.waiting import wait_for_result
from peerdisco.client.warnings import warn
from peerdisco.dataflow.errors import BadRecord, CorruptRecords, NoText
from peerdisco.dataflow.formats import PLAIN, TEXT_CHUNK, ReadOptions, identify, text_of
from peerdisco.dataflow.texts import streams
from peerdisco.dataflow.texts.compression import is_compressed, wants_compressed
from peerdisco.dataflow.texts.decoding import MARK_BYTES, encoding_of
from peerdisco_common.rest.file_names import Part
from peerdisco_common.rest.messages import BlobView

UPLOADS_MAX = 4
CHUNKS_ON_DISK_MAX = 8
"""The maximum number of finished chunks that wait to be sent, over all inputs."""
STOP_CHECK_S = 0.5
_END = object()

type Put = Callable[[Callable[[], BinaryIO]], BlobView]
"""A function that stores a blob, given a function that opens the content for each attempt."""


@dataclass(frozen=True, slots=True)
class Chunk:
    """An uploaded chunk: its blob, and the range of the input's lines or records that it holds."""

    blob: BlobView
    part: Part


def store(
    cluster: Cluster,
    sources: Sequence[UploadSource],
    chunking: Chunking,
    *,
    replicas: int | None = None,
    durability: str | None = None,
    owner: str = "",
    tag: str = "",
    known: Container[str] = (),
) -> list[list[Chunk]]:
    """Store inputs as chunks, and return the chunks of each input in order.

    `durability`, `owner` and `tag` are as in `Cluster.put_blob`; chunks whose URLs are `known` are
    not sent. The first failure is raised, and no tag refers to what was stored. Raises OSError, and
    BadInput for a record over the limit, a damaged or unsupported input, or a reader that fails.
    Problems in the texts are reported as warnings.
    """
    put = partial(cluster.put_blob, replicas=replicas, durability=durability, owner=owner, tag=tag)

    def put_unknown(body: Callable[[], BinaryIO]) -> BlobView:
        blob = _identify_blob(body)
        return blob if blob.url in known else put(body)

    return chunk_and_put(cluster, sources, chunking, put_unknown if known else put)[0]


def name_chunks(source: UploadSource, chunks: Sequence[Chunk], *, is_update: bool) -> NewFile:
    """Return the tag entries of an input's chunks.

    An update records whether the last line is unfinished, so that the next update may complete it.
    """
    name = source.blob_name
    entries = [entry_of(chunk.blob, name, chunk.part) for chunk in chunks]
    if is_update and chunks and _has_unfinished_line(source):
        entries[-1] = entry_of(chunks[-1].blob, name, chunks[-1].part, is_open=True)
    return NewFile(name, entries)


def _has_unfinished_line(source: UploadSource) -> bool:
    if source.path is None or format_of(source.path) is not PLAIN:
        return False
    with source.path.open("rb") as file:
        file.seek(max(0, file.seek(0, os.SEEK_END) - 1))
        return file.read(1) != b"\n"


def former_urls(cluster: Cluster, source: UploadSource, chunking: Chunking) -> list[str]:
    """Compute the URLs that peerdisco's first release would have given to a file's chunks.

    Nothing is uploaded.
    """
    former = replace(chunking, encoding=None, rows=False, for_job=True, former=True)
    [chunks], _ = chunk_and_put(cluster, [source], former, _identify_blob)
    return [chunk.blob.url for chunk in chunks]


def _identify_blob(body: Callable[[], BinaryIO]) -> BlobView:
    with body() as file:
        return identify_blob(file)


def chunk_and_put(
    cluster: Cluster, sources: Sequence[UploadSource], chunking: Chunking, put: Put
) -> tuple[list[list[Chunk]], set[str]]:
    """Like `store`, but pass each chunk to `put`, which is called from several threads.

    Also returns the names of the inputs that have caused a warning.
    """
    with (
        tempfile.TemporaryDirectory(prefix="peerdisco-") as directory,
        ThreadPoolExecutor(UPLOADS_MAX, "peerdisco-upload") as uploads,
        ThreadPoolExecutor(UPLOADS_MAX, "peerdisco-chunk") as makers,
    ):
        maker = _ChunkMaker(cluster, chunking, put, Path(directory), uploads)
        try:
            parts = [list(maker.parts(source)) for source in sources]
            futures = [
                [makers.submit(maker.guard, part) for part in per_source] for per_source in parts
            ]
            puts = [
                [put for part in per_source for put in wait_for_result(part)]
                for per_source in futures
            ]
            for file in maker.cut_files:
                file.check()
            stored = [
                [(wait_for_result(blob), size) for blob, size in per_source] for per_source in puts
            ]
        except BaseException as error:
            maker.stop(error)
            makers.shutdown(cancel_futures=True)
            uploads.shutdown(cancel_futures=True)
            raise maker.failure from None
    for source, chunks in zip(sources, stored, strict=True):
        if len(chunks) > 1:
            maker.warnings.check_split(source, chunking)
    for message in maker.warnings.messages():
        warn(message)
    unit = "lines" if chunking.reader is None else "records"
    files = [_number_chunks(per_source, unit) for per_source in stored]
    return files, maker.warnings.list_inputs()


def _number_chunks(stored: Sequence[tuple[BlobView, int]], unit: str) -> list[Chunk]:
    """Assign each chunk of an input its range of lines or records, from the chunks' counts."""
    if len(stored) == 1:
        return [Chunk(stored[0][0], Part(unit))]
    ends = accumulate(size for _, size in stored)
    return [
        Chunk(blob, Part(unit, end - size + 1, end))
        for (blob, size), end in zip(stored, ends, strict=True)
    ]


type _Puts = list[tuple["Future[BlobView]", int]]
"""The pending uploads of chunks, each with the chunk's number of lines or records."""


class _ChunkMaker:
    """Builds chunks in several threads, and queues them for upload.

    If the work fails, `failure` holds the first error.
    """

    def __init__(
        self,
        cluster: Cluster,
        chunking: Chunking,
        put: Put,
        directory: Path,
        uploads: ThreadPoolExecutor,
    ) -> None:
        self._cluster = cluster
        self._chunking = chunking
        self._put_blob = put
        self._directory = directory
        self._uploads = uploads
        self._disk_slots = threading.Semaphore(CHUNKS_ON_DISK_MAX)
        self._stopped = threading.Event()
        self.failure: BaseException = Stopped()
        self.warnings = TextWarnings()
        self.cut_files: list[Piece] = []

    def stop(self, error: BaseException) -> None:
        """Stop all work as soon as possible, and keep the first error."""
        if not self._stopped.is_set():
            self.failure = error
            self._stopped.set()

    def parts(self, source: UploadSource) -> Iterator[Callable[[], _Puts]]:
        """Yield the work for one input, as functions that can run concurrently.

        Raises BadInput for an unsupported format before any input is read.
        """
        # Note the file's version before reading its format.
        file = None if source.path is None else whole(source.path)
        start = _start_of_text(source, self._chunking)
        if file is None or start is None:
            if source.path is not None and format_of(source.path) is not PLAIN:
                with source.open(self._cluster) as raw, self._open_content(source, raw):
                    pass
            yield partial(self._send_stream, source)
            return
        size = self._chunking.chunk_bytes
        limit = self._chunking.record_bytes_max
        self.cut_files.append(file)
        text = replace(file, start=start)
        for piece in cut(text, size, limit, is_growing=self._chunking.is_growing):
            yield partial(self._send_piece, source, piece)

    def guard(self, part: Callable[[], _Puts]) -> _Puts:
        """Run one part of the work, and stop all other parts if it fails."""
        try:
            return part()
        except BaseException as error:
            self.stop(error)
            raise

    def _send_piece(self, source: UploadSource, piece: Piece) -> _Puts:
        """Send a piece of a text file as one chunk, whatever its size."""
        with piece.open() as file:
            return self._send(
                *split_lines(source, file, self._chunking, self.warnings, piece.start), None
            )

    def _send_stream(self, source: UploadSource) -> _Puts:
        with source.open(self._cluster) as raw, spooled(raw) as (head, file):
            try:
                with self._open_content(source, file) as content:
                    return self._send_contents(source, self._append_following(source, content))
            except BadInput as error:
                # The first release passed zip archives unchanged, to readers that open them.
                is_old_reader = error.__cause__ is not None and wants_compressed(error.__cause__)
                if not (
                    self._chunking.reader
                    and is_old_reader
                    and is_compressed(head)
                    and file.seekable()
                ):
                    raise
            file.seek(0)
            with report_damage(source.name):
                return self._send_contents(source, file)

    def _append_following(self, source: UploadSource, text: BinaryIO) -> BinaryIO:
        """Concatenate the text of a stored chunk and of the chunks in `source.following`."""

        def blocks() -> Iterator[bytes]:
            while block := text.read(COPY_BYTES):
                stream.beginning = streams.beginning_of(text)
                yield block
            for later in source.following:
                with later.open(self._cluster) as raw, self._open_content(later, raw) as more:
                    yield from iter(partial(more.read, COPY_BYTES), b"")

        if not source.following:
            return text
        stream = streams.BlockStream(blocks())
        return streams.buffered(stream)

    def _send_contents(self, source: UploadSource, file: BinaryIO) -> _Puts:
        try:
            items, begin = split_contents(source, file, self._chunking, self.warnings)
            return self._send(items, begin, self._chunking.chunk_bytes)
        except (BadRecord, NoText) as error:
            raise BadInput(f"{source.name}: {error}") from error

    @contextmanager
    def _open_content(self, source: UploadSource, raw: BinaryIO) -> Iterator[BinaryIO]:
        """Open the decompressed content of an input.

        Without a reader function, the content is text. A reader function may receive a whole
        archive.
        """
        is_read = self._chunking.reader is not None
        form, whole = identify(raw)
        if form is TEXT_CHUNK:
            try:
                yield form.text(whole, ReadOptions())
            except CorruptRecords as error:
                raise BadInput(f"{source.name} is damaged or truncated: {error}") from error
            return
        with decompressed(whole, source.name, archives=is_read) as file:
            yield file if is_read else text_of(file, source.name)

    def _send(self, items: Iterator[Any], begin: MakeWriter, size: int | None) -> _Puts:
        """Write items into chunks, and queue the chunks for upload.

        Each chunk has about `size` bytes. If `size` is None, all items go into one chunk.
        """
        puts: _Puts = []
        limits = chunk_sizes(size or 0, is_growing=self._chunking.is_growing)
        for first, limit in zip(items, limits, strict=False):
            self._acquire_disk_slot()
            with tempfile.NamedTemporaryFile(dir=self._directory, delete=False) as file:
                writer = begin(cast("BinaryIO", file), len(puts))
                count = writer.write(first)
                while size is None or writer.size < limit:
                    self._raise_if_stopped()
                    item = next(items, _END)
                    if item is _END:
                        break
                    count += writer.write(item)
                writer.close()
            puts.append((self._uploads.submit(self._put, Path(file.name)), count))
        return puts

    def _acquire_disk_slot(self) -> None:
        while not self._disk_slots.acquire(timeout=STOP_CHECK_S):
            self._raise_if_stopped()

    def _raise_if_stopped(self) -> None:
        if self._stopped.is_set():
            raise Stopped

    def _put(self, path: Path) -> BlobView:
        try:
            self._raise_if_stopped()
            return self._put_blob(partial(whole(path).open, self._stopped))
        except BaseException as error:
            self.stop(error)
            raise
        finally:
            path.unlink()
            self._disk_slots.release()


def _start_of_text(source: UploadSource, chunking: Chunking) -> int | None:
    """Return the offset at which a file's text starts, after any byte order mark.

    Returns None if the file cannot be split into chunks directly, by byte ranges.
    """
    if (
        source.path is None
        or chunking.reader is not None
        or chunking.format is Format.DISCO
        or chunking.has_rows(source)
        or format_of(source.path) is not PLAIN
    ):
        return None
    with source.path.open("rb") as file:
        head = file.read(MARK_BYTES)
    if chunking.former or chunking.is_raw:
        return 0
    if encoding_of(head, chunking.encoding) != "utf-8":
        return None
    return len(BOM_UTF8) if head.startswith(BOM_UTF8) else 0
