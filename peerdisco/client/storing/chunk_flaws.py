"""Warnings about chunked texts, issued once everything is stored."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from pathlib import Path

COUNT_BYTES = 1 << 20


class Flaws:
    """Collects warnings from all threads."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._sentences: dict[str, None] = {}
        self._first: dict[str, tuple[int, int, Path | None]] = {}

    def tell(self, sentence: str) -> None:
        """Of anything; the same is said once."""
        self._sentences[sentence] = None

    def without_zeros(self, blocks: Iterator[bytes], name: str) -> Iterator[bytes]:
        """The same blocks; where the first has zero bytes, the text may be in UTF-16."""
        for number, block in enumerate(blocks):
            if not number and b"\0" in block:
                self.tell(
                    f"{name} contains zero bytes. If it is UTF-16 text without a byte "
                    "order mark, specify the encoding (`--encoding utf-16-le`, "
                    "encoding='utf-16-le')"
                )
            yield block

    def checked(
        self, blocks: Iterator[bytes], name: str, start: int = 0, path: Path | None = None
    ) -> Iterator[bytes]:
        """The same blocks of an input; warns about the first line that is not valid UTF-8.

        Lines are counted from where the blocks start, and before that in the file.
        """
        ends = 0
        for block in blocks:
            try:
                if not block.isascii():
                    block.decode()
            except UnicodeDecodeError as error:
                line = ends + block.count(b"\n", 0, error.start) + 1
                with self._lock:
                    found = (start, line, path)
                    self._first[name] = min(self._first.get(name, found), found)
                yield block
                yield from blocks
                return
            ends += block.count(b"\n")
            yield block

    def sentences(self) -> list[str]:
        """All that is to be said."""
        not_utf8 = [
            f"{name}: line {_lines_before(path, start) + line} is not valid UTF-8. Its "
            "bytes are stored unchanged, and jobs read invalid ones as \\xNN. If the "
            "text has another encoding, specify it (`--encoding latin-1`, "
            "encoding='latin-1')"
            for name, (start, line, path) in sorted(self._first.items())
        ]
        return [*self._sentences, *not_utf8]


def _lines_before(path: Path | None, stop: int) -> int:
    if path is None:
        return 0
    ends = 0
    with path.open("rb") as file:
        while stop and (block := file.read(min(stop, COUNT_BYTES))):
            ends += block.count(b"\n")
            stop -= len(block)
    return ends
