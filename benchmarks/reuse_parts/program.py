"""Two versions of the job's map function: one with a bug, and one that fixes it."""

from collections.abc import Iterator
from typing import Any


def map_page_with_bug(line: str, params: Any) -> Iterator[tuple[str, int]]:
    """Yield the page that a log line requests. Raises IndexError for a truncated line."""
    yield line.split(" ")[6], 1


def map_page(line: str, params: Any) -> Iterator[tuple[str, int]]:
    """Yield the page that a log line requests, and skip truncated lines."""
    fields = line.split(" ")
    if len(fields) > 6:
        yield fields[6], 1
