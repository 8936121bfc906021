"""The functions that every system calls, and their items."""

from __future__ import annotations

import time
from collections.abc import Iterable
from functools import cached_property
from pathlib import Path
from typing import Any

SIZE_FILE = "size"
SLOTS = 3
CALL_S = 0.02
PARTS = 200


def nothing(item: int) -> int:
    """Returns its item, so that the order of the results can be checked."""
    return item


def compute(item: int) -> int:
    """Keeps a processor busy."""
    end = time.process_time() + CALL_S
    while time.process_time() < end:
        sum(range(2000))
    return item


def sum_part(array: Any, part: int) -> int:
    """The sum of one of the array's parts, without its first number."""
    size = len(array) // PARTS
    return int(array[part * size + 1 : (part + 1) * size].sum())


def summary(values: Iterable[int]) -> list[int]:
    """Depends on every value and its place."""
    return [sum(place * value for place, value in enumerate(values, 1))]


class Items:
    """The items of each workload, in the size that a file in the folder gives."""

    def __init__(self, folder: Path) -> None:
        self._size = float((folder / SIZE_FILE).read_text())
        self.tiny = range(round(100_000 * self._size))
        self.submit = range(round(5000 * self._size))
        self.sweep = range(round(2000 * self._size))
        self.shared = range(PARTS)

    @cached_property
    def _array(self) -> Any:
        import numpy as np

        return np.random.default_rng(1).integers(1 << 40, size=round(12_500_000 * self._size))

    def array(self) -> Any:
        """100 MB that differ each time, so that no system has them already."""
        self._array[0] += 1
        return self._array
