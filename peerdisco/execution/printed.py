"""The lines that a task prints, within limits on their number and length."""

from __future__ import annotations

from collections import deque


class Printed:
    """Collects the output of a task.

    Arguments:
        lines_max: How many of the last lines are kept.
        told_max: How many of them `take` returns at most...
        characters_max: ...each cut to this length.
    """

    def __init__(self, lines_max: int, told_max: int, characters_max: int) -> None:
        self._last: deque[str] = deque(maxlen=lines_max)
        self._told_max = told_max
        self._characters_max = characters_max
        self._new = 0
        """Lines since the last `take`."""
        self._rest = b""

    def write(self, data: bytes) -> None:
        """Add a piece of output; an unfinished line waits for its end."""
        *lines, rest = (self._rest + data).split(b"\n")
        self._rest = rest[: self._bytes_max]
        self._new += len(lines)
        self._last.extend(map(self._text, lines[-(self._last.maxlen or 0) :]))

    def take(self, *, last: bool = False) -> tuple[str, ...]:
        """The lines since the last call; with `last` an unfinished one, too.

        A line before them says how many were omitted.
        """
        if last and self._rest:
            self.write(b"\n")
        new, self._new = self._new, 0
        if not new:
            return ()
        lines = list(self._last)[-min(new, self._told_max) :]
        left_out = new - len(lines)
        return (
            (f"({left_out} more lines of output omitted here)", *lines)
            if left_out
            else tuple(lines)
        )

    def tail(self) -> str:
        """The last lines that are kept, taken or not."""
        unfinished = [self._text(self._rest)] if self._rest else []
        return "\n".join([*self._last, *unfinished])

    @property
    def _bytes_max(self) -> int:
        return 4 * self._characters_max

    def _text(self, line: bytes) -> str:
        text = line[: self._bytes_max].decode(errors="backslashreplace").removesuffix("\r")
        return text if len(text) <= self._characters_max else f"{text[: self._characters_max]}..."
