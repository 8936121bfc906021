r"""Decodes bytes to lines, in the same way however a text arrives.

- A text is UTF-8, or UTF-16 or UTF-32 if it begins with their byte order mark, which is dropped;
  otherwise it has the encoding that the user specifies.
- A line ends at `\n` alone. `\r\n` reads as `\n`; any other `\r` is text.
- A byte that does not decode reads as `\xNN`, so that different words stay different and can be
  printed, sorted and stored like any others. Readers get a warning about the first in each file.
"""

import codecs
import io
import re
from collections.abc import Callable, Iterator
from typing import BinaryIO, cast

from peerdisco import native
from peerdisco.dataflow.texts.streams import (
    READ_BYTES,
    BlockStream,
    beginning_of,
    buffered,
    rewind,
)

type Warn = Callable[[str], object]
"""Receives a warning for the user."""

MARKS = {
    codecs.BOM_UTF8: "utf-8",
    codecs.BOM_UTF32_LE: "utf-32",  # before UTF-16, whose mark is a prefix of this one
    codecs.BOM_UTF32_BE: "utf-32",
    codecs.BOM_UTF16_LE: "utf-16",
    codecs.BOM_UTF16_BE: "utf-16",
}
MARK_BYTES = 4

BLOCK_BYTES = 1 << 17
"""Text is decoded in pieces that fit into the CPU's cache."""


def encoding_of(head: bytes, encoding: str | None = None) -> str:
    """Return the encoding that a byte order mark indicates, or else `encoding` or UTF-8."""
    marked = (name for mark, name in MARKS.items() if head.startswith(mark))
    return next(marked, codecs.lookup(encoding or "utf-8").name)


def utf8(
    file: BinaryIO,
    encoding: str | None = None,
    *,
    name: str = "",
    warn: Warn | None = None,
    stored: bool = False,
) -> BinaryIO:
    r"""Open the rest of a text file as UTF-8 without a byte order mark.

    UTF-8 passes unchanged. In another encoding, bytes that do not decode become `\xNN`, and `warn`
    gets a warning about the first. `stored` says that the text comes from a chunk.
    """
    # A later part of a file has no byte order mark: such bytes are text.
    head = b"" if origin_of(name)[1] else file.read(MARK_BYTES)
    actual_encoding = encoding_of(head, None if stored else encoding)
    if actual_encoding != "utf-8":
        blocks = _transcode(
            rewind(head, file), actual_encoding, _DecodeWarning(name, actual_encoding, warn)
        )
    elif stored and encoding is not None:
        blocks = _read_valid_utf8(
            rewind(head, file), _DecodeWarning(name, actual_encoding, warn), encoding
        )
    else:
        return rewind(head.removeprefix(codecs.BOM_UTF8), file)
    text = BlockStream(blocks)
    if beginning := beginning_of(file):
        text.beginning = utf8(io.BytesIO(beginning), encoding, stored=stored).read()
    return buffered(text)


def lines(
    file: BinaryIO,
    encoding: str | None = None,
    *,
    name: str = "",
    warn: Warn | None = None,
    stored: bool = False,
    exact_ends: bool = False,
    terminated: bool = False,
) -> io.TextIOWrapper:
    """Open the rest of a binary file as text, for iterating over lines with their line endings.

    Args:
        file: Stays open.
        encoding: The encoding of the text, unless a byte order mark names another.
        name: The name of the file, for the warning.
        warn: Gets a warning about the first byte that does not decode.
        stored: Whether the text comes from a chunk, and so is UTF-8. `encoding` then applies only
            to lines that are not valid UTF-8.
        exact_ends: Whether a carriage return ends a line too, and all ends stay as they are.
        terminated: Whether a last line without an end gets one, as it does in a chunk.
    """
    text = utf8(file, None if stored else encoding, name=name, warn=warn)
    warning = _DecodeWarning(name, "utf-8", warn)
    blocks = _read_valid_utf8(text, warning, encoding if stored else None, terminated=terminated)
    if not exact_ends:
        blocks = (block.replace(b"\r\n", b"\n") if b"\r" in block else block for block in blocks)
    newline = "" if exact_ends else "\n"
    return io.TextIOWrapper(cast("BinaryIO", _Blocks(blocks)), encoding="utf-8", newline=newline)


def line_decoder(
    encoding: str | None = None, *, name: str = "", warn: Warn | None = None
) -> Callable[[bytes], str]:
    """Return a function that decodes single stored lines, as `lines` does for a chunk."""
    warning = _DecodeWarning(name, "utf-8", warn)
    number = 0

    def decode(data: bytes) -> str:
        nonlocal number
        number += 1
        if data.endswith(b"\r\n"):
            data = data[:-2] + b"\n"
        try:
            return data.decode()
        except UnicodeDecodeError:
            if encoding is None:
                warning.found(number)
            return data.decode(encoding or "utf-8", "backslashreplace")

    return decode


class _Blocks(io.BufferedIOBase):
    """A binary file whose every read returns one whole block, regardless of the requested size.

    This avoids copying the data several times.
    """

    def __init__(self, blocks: Iterator[bytes]) -> None:
        self._blocks = blocks

    def readable(self) -> bool:
        return True

    def read1(self, size: int = -1, /) -> bytes:  # noqa: ARG002 - see above
        return next(self._blocks, b"")


_PART = re.compile(r"(?:lines|records) (?P<first>\d+) to \d+ of (?P<file>.*)", re.DOTALL)


def origin_of(name: str) -> tuple[str, int]:
    """Parse a chunk's display name into its file's name and the number of preceding lines."""
    part = _PART.fullmatch(name)
    return (name, 0) if part is None else (part["file"], int(part["first"]) - 1)


class _DecodeWarning:
    """Warns once, about the first byte that does not decode."""

    def __init__(self, name: str, encoding: str, warn: Warn | None) -> None:
        self._name, self._before = origin_of(name)
        self._encoding = encoding
        self._warn = warn

    def found(self, line: int) -> None:
        """Report an invalid byte in this line, counted from 1."""
        if self._warn is not None:
            place = f"{self._name}: line {self._before + line}"
            self._warn(
                f"{place} is not valid {self._encoding.upper()}; invalid bytes are read "
                "as \\xNN. If the text has another encoding, specify it, as in "
                "encoding='latin-1'"
            )
            self._warn = None


def _transcode(file: BinaryIO, encoding: str, warning: _DecodeWarning) -> Iterator[bytes]:
    """Decode a file in any encoding, and yield its text as blocks of UTF-8."""
    make = codecs.getincrementaldecoder(encoding)
    decoder = make()
    ends = 0
    is_last = False
    while not is_last:
        data = file.read(READ_BYTES)
        is_last = not data
        state = decoder.getstate()
        try:
            text = decoder.decode(data, is_last)
        except UnicodeDecodeError as error:
            good = make("ignore")
            good.setstate(state)
            held = len(error.object) - len(data)
            warning.found(ends + good.decode(data[: max(0, error.start - held)]).count("\n") + 1)
            decoder = make("backslashreplace")
            decoder.setstate(state)
            text = decoder.decode(data, is_last)
        ends += text.count("\n")
        if text:
            yield text.encode("utf-8", "backslashreplace")


def _read_valid_utf8(
    file: BinaryIO, warning: _DecodeWarning, encoding: str | None, *, terminated: bool = False
) -> Iterator[bytes]:
    """Yield a file's text as blocks of valid UTF-8, never splitting a character or line end."""
    line_count = 0
    pending = b""
    is_ended = True
    while data := file.read(BLOCK_BYTES):
        block = pending + data
        is_ended = data.endswith(b"\n")
        end = block.rfind(b"\n") + 1 or _end_of_characters(block)
        block, pending = block[:end], block[end:]
        if block:
            yield _clean(block, warning, line_count, encoding)
            line_count += (
                block.count(b"\n") if native.loops is None else native.loops.line_ends(block)
            )
    if terminated and not is_ended:
        pending += b"\n"
    if pending:
        yield _clean(pending, warning, line_count, encoding)


def _end_of_characters(block: bytes) -> int:
    """Return an offset near a block's end that splits neither a character nor a line ending."""
    tail = block[-4:]
    starts = [place for place, byte in enumerate(tail) if byte >= 0xC0 or byte == 0x0D]
    return len(block) - len(tail) + starts[-1] if starts else len(block)


def _clean(block: bytes, warning: _DecodeWarning, ends: int, encoding: str | None) -> bytes:
    if not block.isascii():
        try:
            block.decode()
        except UnicodeDecodeError as error:
            if encoding is None:
                warning.found(ends + block.count(b"\n", 0, error.start) + 1)
                block = block.decode(errors="backslashreplace").encode()
            else:
                block = b"".join(_as_utf8(line, encoding) for line in io.BytesIO(block))
    return block


def _as_utf8(line: bytes, encoding: str) -> bytes:
    try:
        line.decode()
    except UnicodeDecodeError:
        return line.decode(encoding, "backslashreplace").encode()
    return line
