"""Files in Disco's format, and the archive of the files that are sent with a job."""

import importlib
import inspect
import os
from collections.abc import Iterable, Iterator
from io import BufferedWriter, BytesIO, FileIO
from pathlib import Path
from typing import Any, BinaryIO
from zipfile import ZipFile

from peerdisco.dataflow.disco_stream import HUNK_BYTES, DiscoWriter
from peerdisco.functions.streams import PlainStream

MB = 1 << 20
HUNK_SIZE = HUNK_BYTES
CHUNK_SIZE = 64 * MB


class DiscoOutputStream_v1:  # noqa: N801 - Disco's name
    """Writes records in Disco's format.

    A subclass may override `add`, and call `append` from it.

    Arguments other than the stream and `min_hunk_size` are ignored.
    """

    def __init__(self, stream: BinaryIO, min_hunk_size: int = HUNK_SIZE, **_: Any) -> None:
        self.stream = stream
        self._writer = DiscoWriter(stream, min_hunk_size)

    @property
    def size(self) -> int:
        """Bytes stored so far."""
        return self._writer.size

    def add(self, key: Any, value: Any) -> None:
        self.append((key, value))

    def append(self, record: Any) -> None:
        self._writer.write(record)

    def close(self) -> None:
        """Flush the buffered records; the stream stays open."""
        self._writer.close()


def DiscoOutputStream(stream: BinaryIO, version: int = -1, **more: Any) -> Any:  # noqa: N802
    """Return a writer of records in Disco's format, or of plain lines if `version` is 0."""
    return DiscoOutputStream_v1(stream, **more) if version else _Lines(stream)


class _Lines(PlainStream):
    def close(self) -> None:
        """Leave the stream open, as `DiscoOutputStream_v1` does."""


class DiscoOutput(DiscoOutputStream_v1):
    """Writes records in Disco's format to a new local file."""

    def __init__(self, url: str) -> None:
        super().__init__(Path(url).open("wb"))  # noqa: SIM115 - `close` closes it

    def close(self) -> None:
        """Flush the buffered records, and close the file."""
        super().close()
        self.stream.close()


class AtomicFile(BufferedWriter):
    """A new binary file that appears under its path only when it is closed."""

    def __init__(self, path: str) -> None:
        self.path = path
        self.partial = f"{path}.partial"
        Path(path).parent.mkdir(parents=True, exist_ok=True)
        super().__init__(FileIO(self.partial, "w"))

    def close(self) -> None:
        """Sync the file, and rename it to its path."""
        if not self.closed:
            self.flush()
            os.fsync(self.fileno())
            super().close()
            os.replace(self.partial, self.path)

    def __del__(self) -> None:
        """Close the file without renaming it.

        A file that the program never closed may be incomplete.
        """
        super().close()


class Chunker:
    """Splits records into files of at least `chunk_size` bytes."""

    def __init__(self, chunk_size: int = CHUNK_SIZE, **_: Any) -> None:
        self.chunk_size = chunk_size

    def chunks(self, records: Iterable[Any]) -> Iterator[bytes]:
        """Yield the bytes of each chunk."""
        out = DiscoOutputStream_v1(BytesIO())
        count = 0
        for record in records:
            if out.size > self.chunk_size:
                yield _finish_chunk(out)
                out = DiscoOutputStream_v1(BytesIO())
                count = 0
            out.append(record)
            count += 1
        if count:
            yield _finish_chunk(out)


def _finish_chunk(out: DiscoOutputStream_v1) -> bytes:
    out.close()
    out.stream.seek(0)
    return out.stream.read()


class DiscoZipFile(ZipFile):
    """A zip archive in memory. Tasks find its files in their working directory."""

    def __init__(self) -> None:
        self._data = BytesIO()
        super().__init__(self._data, "w")

    def writepath(self, pathname: str, exclude: Iterable[str] = ()) -> None:
        """Add a file, or all files in a directory, to the archive.

        Each is stored under its full path, without the leading slash.
        """
        path = Path(pathname)
        for file in sorted(path.rglob("*")) if path.is_dir() else [path]:
            if file.is_file() and file.suffix not in exclude:
                self.write(file)

    def writemodule(self, module: Any, arcname: str | None = None) -> None:
        """Add the file of a module."""
        module = importlib.import_module(module) if isinstance(module, str) else module
        self.write(inspect.getsourcefile(module) or "", arcname)

    def writesource(self, obj: object) -> None:
        """Do nothing, because functions and classes are pickled with the job."""

    def dumps(self) -> bytes:
        """Return the archive as bytes. Close the archive first."""
        return self._data.getvalue()


def unzipped(archive: bytes) -> dict[str, bytes]:
    """Return the files of a ZIP archive, as a mapping from path to content."""
    with ZipFile(BytesIO(archive)) as files:
        return {name: files.read(name) for name in files.namelist() if not name.endswith("/")}


__all__ = [
    "AtomicFile",
    "CHUNK_SIZE",
    "Chunker",
    "DiscoOutput",
    "DiscoOutputStream",
    "DiscoOutputStream_v1",
    "DiscoZipFile",
    "HUNK_SIZE",
    "unzipped",
]
