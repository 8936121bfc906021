"""The functions that every system calls in the `functions` benchmark, and their inputs."""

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
    """Return the item unchanged, so that the order of the results can be checked."""
    return item


def compute(item: int) -> int:
    """Keep a processor busy for CALL_S, and return the item."""
    end = time.process_time() + CALL_S
    while time.process_time() < end:
        sum(range(2000))
    return item


def sum_part(array: Any, part: int) -> int:
    """Return the sum of one slice of the array, skipping the slice's first number.

    `Items.array` changes the array's first number on each call, which must not affect the result.
    """
    size = len(array) // PARTS
    return int(array[part * size + 1 : (part + 1) * size].sum())


def summary(values: Iterable[int]) -> list[int]:
    """Return a checksum that depends on every value and on its position."""
    return [sum(position * value for position, value in enumerate(values, 1))]


class Items:
    """The inputs of each workload.

    Their sizes are multiplied by a factor, which is read from SIZE_FILE in `folder`.
    """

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
        """Return a 100 MB array that differs on each call, so that no system has it cached."""
        self._array[0] += 1
        return self._array
