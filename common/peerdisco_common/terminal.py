"""Escapes untrusted text before it is written to a terminal or a log.

Output of jobs and names of owners, nodes and tags may contain anything. Characters that would
control a terminal, or look like a new line, are replaced by their escape sequences. Data that
goes into a pipe or a file stays exact.
"""

import codecs
import io
import re
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, TextIO

_CONTROL = r"\x00-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f\u2028\u2029\u202a-\u202e\u2066-\u2069"
_ANYWHERE = re.compile(f"[{_CONTROL}]")
_IN_TEXT = re.compile(f"[{_CONTROL}]|\r(?!\n)")
_SEPARATORS = re.compile("[\t\r\n]")
_IN_A_LINE = re.compile(f"[{_CONTROL}\t\r\n]")


def escape_text(text: str) -> str:
    """Escape control characters, but keep line breaks and tabs."""
    return _IN_TEXT.sub(_escape_sequence, text)


def escape_line(text: str) -> str:
    """Escape control characters, line breaks and tabs."""
    return _IN_A_LINE.sub(_escape_sequence, text)


def escape_separators(text: str) -> str:
    """Escape line breaks and tabs only, for a field of tab-separated lines."""
    return _SEPARATORS.sub(_escape_sequence, text)


def for_stream(text: str, stream: TextIO) -> str:
    """Return the text escaped if the stream is a terminal, and unchanged otherwise."""
    return escape_text(text) if stream.isatty() else text


def _escape_sequence(found: re.Match[str]) -> str:
    return found[0].encode("unicode_escape").decode()


class EscapingStream:
    """Wraps a terminal stream, and escapes the control characters that are written to it.

    The `rich` library needs control characters to draw, so it writes to the unwrapped stream, which
    is `rich_proxied_file`. Escape any untrusted text before passing it to `rich`.
    """

    def __init__(self, terminal: TextIO) -> None:
        self.rich_proxied_file = terminal
        self.buffer = _EscapingBuffer(terminal)

    def write(self, text: str) -> int:
        """Write text; a carriage return is kept, since progress displays use it."""
        return self.rich_proxied_file.write(_ANYWHERE.sub(_escape_sequence, text))

    def writelines(self, lines: Any) -> None:
        for line in lines:
            self.write(line)

    def __getattr__(self, name: str) -> Any:
        return getattr(self.rich_proxied_file, name)


class _EscapingBuffer(io.BufferedIOBase):
    """Shows bytes on a terminal as escaped text."""

    def __init__(self, terminal: TextIO) -> None:
        self._terminal = terminal
        self._decoder = codecs.getincrementaldecoder("utf-8")("backslashreplace")
        self._held = ""
        """A carriage return that is held back, since a line feed may follow."""

    def writable(self) -> bool:
        return True

    def isatty(self) -> bool:
        return True

    def write(self, data: Any, /) -> int:
        text = self._held + self._decoder.decode(bytes(data))
        self._held = "\r" if text.endswith("\r") else ""
        self._show(text.removesuffix(self._held))
        return len(data)

    def flush(self) -> None:
        text = self._held + self._decoder.decode(b"", final=True)
        self._held = ""
        self._show(text)
        self._terminal.flush()

    def close(self) -> None:
        """Leave the terminal open."""

    def _show(self, text: str) -> None:
        encoding = self._terminal.encoding or "utf-8"
        shown = escape_text(text).encode(encoding, "backslashreplace")
        self._terminal.write(shown.decode(encoding))


def guard_terminal() -> None:
    """Escape everything that this process prints to a terminal; pipes are unaffected."""
    for name in ("stdout", "stderr"):
        stream = getattr(sys, name)
        if stream is not None and stream.isatty():
            setattr(sys, name, EscapingStream(stream))


@contextmanager
def unguarded_terminal() -> Iterator[None]:
    """Suspend the escaping while a user's program runs, so that it can use colours."""
    streams = sys.stdout, sys.stderr
    sys.stdout, sys.stderr = (getattr(stream, "rich_proxied_file", stream) for stream in streams)
    try:
        yield
    finally:
        sys.stdout, sys.stderr = streams
