"""The job's map, before and after it was mended."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any


def careless(line: str, params: Any) -> Iterator[tuple[str, int]]:
    """The page of a request; it fails at a line that is cut off."""
    yield line.split(" ")[6], 1


def page(line: str, params: Any) -> Iterator[tuple[str, int]]:
    """The page of a request."""
    fields = line.split(" ")
    if len(fields) > 6:
        yield fields[6], 1
