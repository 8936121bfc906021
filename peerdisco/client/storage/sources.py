"""The sources of uploads: paths, URLs and open files."""

import errno
import io
import os
import shutil
import tempfile
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import IO, BinaryIO, cast
from urllib.parse import unquote, urlsplit

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadInput
from peerdisco.client.opening import open_url
from peerdisco.client.storage.chunks import Piece, whole
from peerdisco.spec.input_versions import FileChanged, unchanged
from peerdisco_common.local_paths import from_url_path, is_windows, with_slashes
from peerdisco_common.rest.file_names import Part, file_name
from peerdisco_common.urls import BLOB, DISCO, FILE, WEB, has_scheme

COPY_BYTES = 1 << 20
FILES_AT_ONCE = 100
"""Maximum number of files that a push has open or spooled at a time."""

File = str | Path | IO[bytes]
"""A file to upload: a path, a URL, or an open binary file."""
type NamedFile = tuple[File, str]
"""A file and a name for its blob."""


class SpooledInput(io.BufferedRandom):
    """A temporary file that is deleted when garbage collected, as Disco programs do not close it.

    Unlike a `NamedTemporaryFile`, it can also be opened by its name on Windows.
    """

    @classmethod
    def make(cls) -> SpooledInput:
        """Create an empty spool. Raises OSError."""
        descriptor, path = tempfile.mkstemp(prefix="peerdisco-")
        raw = io.FileIO(descriptor, "r+b")
        raw.name = path
        return cls(raw)

    def close(self) -> None:
        if not self.closed:
            try:
                super().close()
            finally:  # Windows cannot delete an open file.
                Path(self.name).unlink(missing_ok=True)

    def __del__(self) -> None:
        self.close()


@dataclass(frozen=True, slots=True)
class UploadSource:
    """One input of an upload.

    Attributes:
        file: The file as it was given; a `file://` URL is converted to its path.
        path: Set for a regular local file; None for what can be read only once: URLs, open files
            and pipes.
        name: Display name, for messages.
        blob_name: Empty if the blob gets no name.
        part: For a stored chunk, which part of its file it is.
        following: The next chunks of that file, if they are read as one text with it.
    """

    file: File
    path: Path | None
    name: str
    blob_name: str
    part: Part | None = None
    following: tuple[UploadSource, ...] = ()

    @contextmanager
    def open(self, cluster: Cluster) -> Iterator[BinaryIO]:
        """Open the raw bytes. A file that the caller opened stays open.

        Raises BadInput after the block if a local file has changed meanwhile.
        """
        if isinstance(self.file, str) and has_scheme(self.file):
            with open_url(cluster, self.file)[0] as remote:
                yield cast("BinaryIO", remote)
        elif isinstance(self.file, str | Path):
            try:
                with Path(self.file).open("rb") as raw, unchanged(raw, self.name) as file:
                    yield file
            except FileChanged as error:
                raise BadInput(str(error)) from None
        else:
            yield cast("BinaryIO", self.file)

    @contextmanager
    def piece(self, cluster: Cluster) -> Iterator[Piece]:
        """Provide the whole source as one piece. A stream is spooled to a temporary file first."""
        if self.path is not None:
            yield whole(self.path)
            return
        if isinstance(self.file, SpooledInput) or (
            isinstance(self.file, tempfile._TemporaryFileWrapper) and not is_windows()  # noqa: SLF001 - already a temporary file
        ):
            self.file.flush()
            yield replace(whole(Path(self.file.name)), start=self.file.tell())
            return
        with SpooledInput.make() as spool:
            with self.open(cluster) as file:
                shutil.copyfileobj(file, spool, COPY_BYTES)
            spool.flush()
            yield whole(Path(spool.name))


def sources_of(files: Iterable[File | NamedFile]) -> list[UploadSource]:
    """Convert files to upload sources, in order. Raises like `source_of`."""
    return [source_of(file) for file in files]


def rejoin_chunks(
    sources: Iterable[UploadSource], is_wanted: Callable[[UploadSource], bool]
) -> list[UploadSource]:
    """Combine the consecutive chunks of each text file into a single input.

    This applies only to the files that `is_wanted` selects.
    """
    files: list[list[UploadSource]] = []
    for source in sources:
        if files and _continues(files[-1][-1], source) and is_wanted(source):
            files[-1].append(source)
        else:
            files.append([source])
    return [replace(first, following=tuple(rest)) for first, *rest in files]


def _continues(previous: UploadSource, source: UploadSource) -> bool:
    if previous.part is None or source.part is None or previous.blob_name != source.blob_name:
        return False
    are_lines = previous.part.unit == source.part.unit == "lines"
    return are_lines and 1 < source.part.first == previous.part.last + 1


def source_of(file: File | NamedFile) -> UploadSource:
    """Convert a file to a source. Raises OSError for a bad path, and BadInput for a bad type."""
    return _source(*file) if isinstance(file, tuple) else _source(file)


def is_plain(path: Path) -> bool:
    """Return True for a non-empty regular file. Raises OSError if the file cannot be opened.

    Only such a file has a known size and can be read twice, unlike a pipe or a file in /proc. A
    pipe is not opened for this test, because closing it again would disconnect its writer.
    """
    if path.is_dir():
        hint = "Is a directory; pass the files in it, as in Path(DIRECTORY).glob('*')"
        raise IsADirectoryError(errno.EISDIR, hint, str(path))
    if path.is_fifo():
        return False
    with path.open("rb"):
        return path.is_file() and path.stat().st_size > 0


def _name(file: File) -> str:
    name = file if isinstance(file, str | Path) else getattr(file, "name", file)
    return os.fsdecode(name) if isinstance(name, bytes) else str(name)


def _check_kind(file: object) -> None:
    if isinstance(file, io.TextIOBase):
        raise BadInput(
            f"{_name(cast('IO[bytes]', file))} is open in text mode; open it in binary mode ('rb')"
        )
    if not isinstance(file, str | Path) and not hasattr(file, "read"):
        raise BadInput(
            f"cannot store {file!r:.100}: pass a path, a URL or a binary file (io.BytesIO "
            "for bytes)"
        )


def _source(file: File, blob_name: str | None = None) -> UploadSource:
    _check_kind(file)
    if isinstance(file, str) and file.startswith(FILE):
        file = from_url_path(unquote(urlsplit(file).path))
    name = _name(file)
    known = file_name([name]) if name.startswith((BLOB, DISCO)) else None
    if blob_name is None:
        # Unnamed streams are called <stdin>, /dev/fd/63, or by their descriptor.
        nameless = name.startswith(("<", "/dev/fd/", "/dev/stdin")) or name.isdecimal()
        # The query of a URL may hold a signature, and names of blobs are public.
        place = urlsplit(name).path if name.startswith(WEB) else with_slashes(name)
        blob_name = "" if nameless else place.rpartition("/")[2]
        if name.startswith((BLOB, DISCO)):  # such a URL may contain the file name
            blob_name = known.name if known is not None else ""
    if name.startswith(BLOB):
        name = blob_name or name
    local = isinstance(file, Path) or (isinstance(file, str) and not has_scheme(file))
    path = Path(cast("str | Path", file)) if local else None
    plain = path if path is not None and is_plain(path) else None
    return UploadSource(file, plain, name, blob_name, known.part if known else None)
