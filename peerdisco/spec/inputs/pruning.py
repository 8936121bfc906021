"""Finds the inputs that a query can skip, because a join would discard all of their rows.

Pure: it does no I/O and reads no clock.

A `Pruning` belongs to the stage that computes one side of a join, and applies to later stages:

- If that side has no rows, the inputs that feed only the other side are skipped.
- Otherwise, each of its tasks reports *marks*: a bitmap with one bit set for each join key. The
  client has noted the bit of each file's partition value. A file whose bit is not set is skipped.

If no part of an input remains, its first part is usually kept, so that the later steps still run.
That task drops the rows itself (`dataset/execution/pruned_scans.py`).
"""

from collections.abc import Iterable, Mapping, Sequence
from hashlib import blake2b
from struct import Struct

from peerdisco.messages import Input
from peerdisco.spec.messages.stage_messages import Pruning
from peerdisco.spec.shuffle.contributions import Gathered

MARK_BITS = 1 << 15
"""The size of a bitmap. With 30 keys, one in 1,100 needless partitions is read by coincidence."""
_NAME_BYTES = 8
_FILE = Struct(f"<{_NAME_BYTES}sH")


def find_mark(column: str, value: object) -> int:
    """Return the position of the bit that represents a join key in a pruning bitmap.

    Clients and nodes of all releases must compute the same position.
    """
    return int.from_bytes(_hash(f"{column.lower()}={value}")) % MARK_BITS


def encode_marks(marks: Iterable[int]) -> bytes:
    """Return a bitmap in which the given bits are set."""
    return sum(1 << mark for mark in set(marks)).to_bytes(MARK_BITS // 8)


def encode_files(marks: Mapping[str, int]) -> bytes:
    """Encode which bit of the pruning bitmap belongs to each file, for `Pruning.files`.

    `marks` maps each file's name to the position of its bit.
    """
    return b"".join(_FILE.pack(_hash(name), mark) for name, mark in marks.items())


def prune(
    numbers: Sequence[int],
    inputs: Sequence[Input],
    prunings: Iterable[Pruning],
    known: Mapping[str, Gathered],
) -> list[int]:
    """Filter the input numbers in `numbers` down to the inputs that still must be scanned."""
    skipped: set[str] = set()
    dropped: set[str] = set()
    unmatched: dict[str, set[bytes]] = {}
    for pruning in prunings:
        if not any(known[name].total for name in pruning.sizes if name in known):
            skipped.update(pruning.inputs)
            dropped.update(pruning.optional)
        side = known.get(pruning.sizes[0])
        if side is None or side.marks is None:
            continue
        for name, files in pruning.files:
            unmarked = (
                file for file, mark in _FILE.iter_unpack(files) if not side.marks >> mark & 1
            )
            unmatched.setdefault(name, set()).update(unmarked)

    def is_needed(part: Input) -> bool:
        if part.name in skipped:
            return False
        files = unmatched.get(part.name)
        return not (files and part.urls and _hash(part.origin or part.urls[0]) in files)

    kept = [number for number in numbers if is_needed(inputs[number])]
    firsts = {inputs[number].name: number for number in reversed(numbers)}
    for name in (*sorted(dropped), *(inputs[number].name for number in kept)):
        firsts.pop(name, None)
    return sorted([*kept, *firsts.values()])


def _hash(text: str) -> bytes:
    return blake2b(text.encode(errors="surrogatepass"), digest_size=_NAME_BYTES).digest()
