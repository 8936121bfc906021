"""C implementations of the hot loops of `peerdisco/dataflow/`, if they could be compiled.

Each has a Python equivalent with the same result, which callers use when `loops` is None. This
package knows nothing about jobs or files.

Attributes:
    loops: The compiled module, or None.
    missing: The reason why the compiled module is unavailable, or "" if it is available.
"""

import os
from collections.abc import Callable, Iterable, Sequence
from importlib import import_module
from pathlib import Path
from typing import Any, Protocol, cast
from zlib import crc32

SWITCH = "PEERDISCO_NATIVE"
"""The environment variable that turns the module off if it is `no`."""

REASON = "missing.txt"
"""The file in which an installation explains why it could not compile the module."""


Columns = tuple[list[Any], ...]
type Copy = Callable[[Any, dict[int, Any]], Any]


class Loops(Protocol):
    """The interface of the compiled module. Columns are lists."""

    Counts: type[Counts]

    def mix_words(self, hashes: Any, words: Any, /) -> None:
        """Mix each word into the corresponding hash, in place.

        `hashes` and `words` are arrays of uint64.
        """

    def byte_words(self, words: Any, places: Any, data: Any, /) -> None:
        """Hash consecutive byte ranges of `data`, and write the hashes to `words`.

        `places` is an int64 array of the range boundaries, and `words` is a uint64 array.
        """

    def group_rows(self, order: Any, ends: Any, labels: Any, /) -> None:
        """Group row numbers by partition label.

        The sorted row numbers are written to `order`, and the position at which each label's rows
        end to `ends`. All arrays are uint32.
        """

    def take(
        self,
        records: Iterable[Any],
        count: int,
        copy: Copy,
        immutable: set[type],
        copy_key: Copy = ...,
        /,
    ) -> tuple[list[Any], list[Any], tuple[Any, ...]]:
        """Take up to `count` records, and return copies of their keys and values.

        The first record that is not a pair is returned too.
        """

    def snapshot(self, record: Any, copy: Copy, immutable: set[type], /) -> Any:
        """Return a deep copy of a record, sharing objects of the `immutable` classes.

        `copy(part, memo)` is called for parts that are not tuples, lists or dictionaries.
        """

    def labels(self, keys: Sequence[Any], partitions: int) -> list[int] | None:
        """Return the partition of each key.

        Returns None unless all keys are strings, bytes, numbers or tuples.
        """

    def split(
        self, labels: Sequence[int], columns: tuple[Sequence[Any] | None, ...]
    ) -> dict[int, Columns] | None:
        """Split parallel columns by the partition label of each row.

        Returns None if a label is negative or very large.
        """

    def sort(self, *columns: list[Any]) -> Columns | None:
        """Sort parallel columns by the first column.

        Returns None unless all items in that column have the same simple type.
        """

    def unzip(self, pairs: Sequence[Any], /) -> tuple[list[Any], list[Any]] | None:
        """Split a list of 2-tuples into keys and values. Return None for any other input."""

    def types(self, column: Sequence[Any], /) -> set[type] | None:
        """Return the classes of a list's items; None if the column is not a list."""

    def dumps(self, whole: Any, has_memo: bool, has_empty_groups: bool, /) -> bytes | None:
        """Pickle strings, numbers, and tuples, lists and dictionaries of them, like `pickle`.

        Returns None for other values, and for rare cases such as very long strings and numbers.
        """

    def order(self, column: list[Any], /) -> bytes | None:
        """Return a column's sort order as 4-byte row numbers, or None if empty or unsupported."""

    def pick(self, columns: tuple[list[Any] | None, ...], positions: bytes, /) -> Columns:
        """Select the rows at the given positions, which come from `order`.

        A column that is None stays None.
        """

    def ranges(self, bounds: list[Any], keys: Sequence[Any], /) -> list[int] | None:
        """Return the range partition of each key: the number of bounds that do not exceed it.

        Returns None unless all keys and bounds have the same simple type.
        """

    def is_small(self, column: list[Any], characters_max: int) -> bool:
        """Return True if a column has only numbers, short strings, or tuples of these."""

    def line_ends(self, text: bytes, /) -> int:
        """Count the newlines in a text."""

    def use_huge_pages(self) -> None:
        """Ask Linux to use transparent huge pages for objects that this process allocates later."""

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
        """Call a combiner for each record, passing the buffer of the record's partition.

        Whatever the combiner returns is passed to `store`.
        """


class Counts(Protocol):
    """A counter of distinct key-value pairs; `len()` is the number of distinct pairs."""

    def __len__(self) -> int: ...

    def add(self, keys: list[Any], values: list[Any], counts: list[Any] = ...) -> bool:
        """Count pairs, each once or as often as `counts` says.

        Returns False if equal but different values could be confused, or if a count is not an
        integer of moderate size.
        """

    def drain(self) -> list[tuple[list[Any], list[Any], list[int]]]:
        """Empty the counter, and return its contents as lists of keys, values and counts.

        There is one such triple for each combination of key and value types.
        """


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
    """Return the set of the types of a column's items."""
    found = None if loops is None else loops.types(column)
    return set(map(type, column)) if found is None else found
