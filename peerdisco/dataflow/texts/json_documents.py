"""Splits a JSON *document* into its items, holding little more than one item in memory.

A document is one array, or a series of objects that each take several lines. Unlike JSON lines, it
cannot be cut at line ends.
"""

import codecs
import json
import re
from collections.abc import Iterator
from typing import BinaryIO

from peerdisco.dataflow.errors import BadRow
from peerdisco.dataflow.texts.streams import READ_BYTES, rewind

START_BYTES = 1 << 16
"""How much of a text `is_document` needs."""
FIRST_LINE_BYTES_MAX = 1 << 24
"""An object whose first line is longer than this is taken for the first of JSON lines."""
ITEM_CHARACTERS_MAX = 1 << 28
TOKEN_CHARACTERS_MAX = 16
"""This close to the end of the buffer, a number, a keyword or an escape may be incomplete."""
NESTING_MAX = 62
"""The maximum depth of the lists and structs in a column, which is all that Arrow can exchange."""
TOO_DEEP = f"the value is nested more than {NESTING_MAX} levels deep"
"""Describes JSON that is too deep even to be parsed."""

_DOCUMENT_START = re.compile(rb"\s*(\[|\{[ \t]*[\r\n])")
_NOT_SPACE = re.compile(r"[^ \t\r\n]")


def is_document(start: bytes) -> bool:
    """Return True if UTF-8 text with this start is a JSON document rather than JSON Lines."""
    if _DOCUMENT_START.match(start):
        return True
    text = start.decode(errors="replace").lstrip()
    if not text.startswith("{"):
        return False
    # JSON lines whose first line is broken stay JSON lines, so that the line can be skipped.
    try:
        _, end = json.JSONDecoder().raw_decode(text)
    except json.JSONDecodeError as error:
        is_cut = len(start) >= START_BYTES and _may_continue(error)
        end = error.pos if is_cut else 0
    except ValueError, RecursionError:
        return False
    return "\n" in text[:end].rstrip()


def peek_start(file: BinaryIO) -> tuple[bytes, BinaryIO]:
    """Read enough of a file for `is_document`.

    Return the bytes, and a file that starts with them.
    """
    start = file.read(START_BYTES)
    while start.lstrip().startswith(b"{") and len(start) < FIRST_LINE_BYTES_MAX:
        # Only the lines after the first show whether an object continues.
        has_later_lines = b"\n" in start.lstrip()[: len(start) // 2]
        if has_later_lines or not (more := file.read(len(start))):
            break
        start += more
    return start, rewind(start, file)


def _may_continue(error: json.JSONDecodeError) -> bool:
    """Return True if a JSON error may be due only to the text being incomplete."""
    is_at_end = error.pos > len(error.doc) - TOKEN_CHARACTERS_MAX
    return is_at_end or error.msg.startswith("Unterminated string")


class DocumentItems:
    """Iterates over the text of each item in a UTF-8 document. Raises BadRow for bad syntax.

    Invalid bytes within strings are passed on, so that only their item is a bad record.
    """

    def __init__(self, file: BinaryIO, name: str) -> None:
        self._file = file
        self._name = name
        self._decoder = codecs.getincrementaldecoder("utf-8")("surrogateescape")
        self._parser = json.JSONDecoder(strict=False)
        self._buffer = ""
        self._position = 0
        self._lines_before = 0
        self._items_before = 0
        self._is_all_read = False

    def __iter__(self) -> Iterator[bytes]:
        if not self._skip("["):
            while self._peek():
                yield self._item()
            return
        while not self._skip("]"):
            if not self._peek():
                raise self._error("the JSON array is never closed, so the file may be truncated")
            if self._items_before and not self._skip(","):
                raise self._error("expected ',' or ']'")
            yield self._item()
        if self._peek():
            raise self._error(
                "more text follows the array that the JSON file starts with. If each line is a "
                "row, pass the format 'jsonl'"
            )

    def _peek(self) -> str:
        """Skip white space and return the next character; an empty string at the end."""
        while not (match := _NOT_SPACE.search(self._buffer, self._position)):
            self._position = len(self._buffer)
            if self._is_all_read:
                return ""
            self._read_more()
        self._position = match.start()
        return match[0]

    def _skip(self, character: str) -> bool:
        if self._peek() != character:
            return False
        self._position += 1
        return True

    def _item(self) -> bytes:
        self._peek()
        while (end := self._end_of_item()) is None:
            self._read_more()
        text = self._buffer[self._position : end]
        self._position = end
        self._items_before += 1
        return text.encode(errors="surrogateescape")

    def _end_of_item(self) -> int | None:
        """Find where the next item ends; None if that takes more text."""
        certain_end = len(self._buffer) - TOKEN_CHARACTERS_MAX
        try:
            _, end = self._parser.raw_decode(self._buffer, self._position)
        except json.JSONDecodeError as error:
            if _may_continue(error) and not self._is_all_read:
                return None
            self._position = error.pos
            raise self._error(error.msg.removesuffix(" starting at")) from None
        except RecursionError:
            raise self._error(TOO_DEEP) from None
        except ValueError as error:
            raise self._error(str(error)) from None
        return end if self._is_all_read or end <= certain_end else None

    def _read_more(self) -> None:
        rest = self._buffer[self._position :]
        if len(rest) > ITEM_CHARACTERS_MAX:
            raise self._error(f"a JSON array item has more than {ITEM_CHARACTERS_MAX:,} characters")
        # Doubling keeps the time linear for an item that is parsed again after each read.
        data = self._file.read(max(READ_BYTES, len(rest)))
        self._is_all_read = not data
        self._lines_before += self._buffer.count("\n", 0, self._position)
        self._buffer = rest + self._decoder.decode(data, final=self._is_all_read)
        self._position = 0

    def _error(self, problem: str) -> BadRow:
        line = self._lines_before + self._buffer.count("\n", 0, self._position) + 1
        place = f"{self._name}, line {line}, item {self._items_before + 1}"
        return BadRow(f"{place}: not valid JSON: {problem}")
