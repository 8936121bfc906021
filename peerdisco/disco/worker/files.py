"""Wraps the file that a user's own reader receives, adding Disco's `len()` and `url`."""

import io
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from peerdisco.functions import task_input_stream

type Stream = Callable[..., Any]


class _Described:
    url: str
    size: int

    def __len__(self) -> int:
        return self.size

    def __bool__(self) -> bool:
        return True


class _File(_Described, io.BufferedReader):
    def __del__(self) -> None:
        """Leave the wrapped file open: its owner may still need it."""


class _Text(_Described, io.StringIO):
    pass


def described_stream(stream: Any, size: int, url: str) -> tuple[Any, int, str]:
    """Wrap a file so that it has a size and a URL."""
    file = _Text(stream.read()) if isinstance(stream, io.StringIO) else _File(stream)
    file.size = size
    file.url = url
    return file, size, url


def describing(streams: Sequence[Stream], reader: Stream | None = None) -> Sequence[Stream]:
    """Prepend `described_stream` to a chain of streams if its first reader is user-defined.

    Built-in readers do not need it, and are faster without it.
    """
    readers = (stream for stream in (*streams, reader) if stream not in (None, task_input_stream))
    first = next(readers, None)
    module = getattr(getattr(first, "func", first), "__module__", None) or ""
    if first is None or module.startswith("peerdisco."):
        return streams
    return (described_stream, *streams)


def opens_inputs(streams: Iterable[Stream]) -> bool:
    """Return True if a stream chain opens URLs itself, because it lacks `task_input_stream`."""
    streams = tuple(streams)
    return bool(streams) and task_input_stream not in streams


def nothing(url: str) -> io.BytesIO:
    """Return an empty file, as a placeholder for an input that the job's streams open."""
    del url
    return io.BytesIO()
