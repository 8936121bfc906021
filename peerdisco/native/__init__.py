"""The hot loops of `peerdisco/dataflow/` in C, where they could be compiled.

Each has an equivalent in Python with the same result, which callers use
when `loops` is None. Nothing here knows of jobs or files.

Attributes:
    loops: The compiled module, or None.
    missing: Why there is none; empty if there is one.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Sequence
from importlib import import_module
from pathlib import Path
from typing import Any, Protocol, cast
from zlib import crc32

SWITCH = "PEERDISCO_NATIVE"
"""The environment variable that turns the module off if it is `no`."""

REASON = "missing.txt"
"""Written by an installation that could not compile the module."""


Columns = tuple[list[Any], ...]
Copy = Callable[[Any, dict[int, Any]], Any]


class Loops(Protocol):
    """What the module defines. Columns are lists."""

    Counts: type[Counts]

    def mix_words(self, hashes: Any, words: Any, /) -> None:
        """Mix a word into each hash, in place. Both are arrays of uint64."""

    def byte_words(self, words: Any, places: Any, data: Any, /) -> None:
        """Fill `words` (uint64) with those of the bytes between each two `places` (int64)."""

    def group_rows(self, order: Any, ends: Any, labels: Any, /) -> None:
        """Fill `order` with the rows by label, and `ends` with each label's end; all uint32."""

    def take(
        self,
        records: Iterable[Any],
        count: int,
        copy: Copy,
        immutable: set[type],
        copy_key: Copy = ...,
        /,
    ) -> tuple[list[Any], list[Any], tuple[Any, ...]]:
        """Snapshots of the next keys and values, and the first record that is no tuple of two."""

    def snapshot(self, record: Any, copy: Copy, immutable: set[type], /) -> Any:
        """A deep copy that shares objects of the `immutable` classes.

        `copy(part, memo)` copies what is more than tuples, lists and dictionaries of these.
        """

    def labels(self, keys: Sequence[Any], partitions: int) -> list[int] | None:
        """The partitions of keys; None if one is more than text, bytes, numbers and tuples."""

    def split(
        self, labels: Sequence[int], columns: tuple[Sequence[Any] | None, ...]
    ) -> dict[int, Columns] | None:
        """The columns of each label; None if one is negative or very large."""

    def sort(self, *columns: list[Any]) -> Columns | None:
        """The columns in the order of the first; None if that has more than one simple type."""

    def unzip(self, pairs: Sequence[Any], /) -> tuple[list[Any], list[Any]] | None:
        """The keys and the values of a list of tuples of two; None for anything else."""

    def types(self, column: Sequence[Any], /) -> set[type] | None:
        """The classes of a list's items; None for anything else than a list."""

    def dumps(self, whole: Any, has_memo: bool, has_empty_groups: bool, /) -> bytes | None:
        """Texts, numbers, and tuples, lists and dictionaries of these, as `pickle` writes them.

        None for anything else, and for rare ones such as very long texts and numbers.
        """

    def order(self, column: list[Any], /) -> bytes | None:
        """The positions by which `sort` would pick, in 4 bytes each; None as there, or if empty."""

    def pick(self, columns: tuple[list[Any] | None, ...], positions: bytes, /) -> Columns:
        """The parts of each column at such positions; None for None."""

    def ranges(self, bounds: list[Any], keys: Sequence[Any], /) -> list[int] | None:
        """For each key, how many bounds are not above it; None unless all have one simple type."""

    def is_small(self, column: list[Any], characters_max: int) -> bool:
        """Whether a column has only texts of that length and numbers, or tuples of these."""

    def line_ends(self, text: bytes, /) -> int:
        """How many newlines a text has."""

    def combine(
        self,
        combiner: Callable[..., Any],
        buffers: dict[int, dict[Any, Any]],
        labels: Sequence[int],
        keys: list[Any],
        values: list[Any],
        params: Any,
        store: Callable[[int, Any], None],
    ) -> None:
        """Call a combiner for each record with the buffer of its label; store what it returns."""


class Counts(Protocol):
    """Distinct pairs, and how often each occurs. `len()` is their number."""

    def __len__(self) -> int: ...

    def add(self, keys: list[Any], values: list[Any], counts: list[Any] = ...) -> bool:
        """Count pairs, each once or as often as `counts` says.

        False if some might be taken for others that they only equal, or if `counts` has more than
        integers of moderate size.
        """

    def drain(self) -> list[tuple[list[Any], list[Any], list[int]]]:
        """Keys, values and counts, apart for each combination of types. Nothing is left."""


def _load() -> tuple[Loops | None, str]:
    if os.environ.get(SWITCH) == "no":
        return None, f"{SWITCH}=no turns it off"
    folder = Path(__file__).parent
    source = b"".join(path.read_bytes() for path in sorted(folder.glob("*.[ch]")))
    try:
        module = import_module("peerdisco.native.loops")
        if crc32(source) == getattr(module, "SOURCE", 0):
            return cast("Loops", module), ""
        problem = "the module is older than its source. Install peerdisco again."
    except ImportError as error:
        problem = str(error)
    reason = folder / REASON
    return None, reason.read_text().strip() if reason.is_file() else problem


loops, missing = _load()


def types_of(column: Sequence[Any]) -> set[type]:
    """The classes of a column's items."""
    found = None if loops is None else loops.types(column)
    return set(map(type, column)) if found is None else found
