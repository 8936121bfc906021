"""`OwnerIndex`: finds the blobs that an owner has pinned on this node.

A blob's row names only a limited number of owners, because the row travels between nodes. Beyond
that limit, the row has only the pin SHARED, and its owners are called *sharers*. Each node then
records the sharers that it sees, so that it notices when the last of them has been purged. The
record may be incomplete, so it only permits a waiver (`collection/waivers.py`), never a deletion.
"""

from collections.abc import Iterable, Iterator

from peerdisco_dht.ports import Store, Write

OWNED = b"dht/owned/"
"""The prefix of the rows that map an owner to its blobs."""
SHARERS = b"dht/sharer/"
"""The prefix of the rows that map a blob to its sharers."""
PAGE_ROWS = 1000


class OwnerIndex:
    """Reads the index of owners, and builds the writes that change the index."""

    def __init__(self, index: Store) -> None:
        self._index = index

    def list_blobs(self, owner: str, after: str, limit: int) -> list[str]:
        """Return up to `limit` IDs of an owner's blobs that sort after the ID `after`."""
        return self._list(OWNED, owner, after, limit)

    def list_sharers(self, blob: str) -> Iterator[str]:
        after = ""
        while owners := self._list(SHARERS, blob, after, PAGE_ROWS):
            yield from owners
            after = owners[-1]

    def is_sharer(self, blob: str, owner: str) -> bool:
        return self._index.get(_build_key(SHARERS, blob, owner)) is not None

    def has_sharers(self, blob: str) -> bool:
        return bool(self._list(SHARERS, blob, "", 1))

    def _list(self, prefix: bytes, name: str, after: str, limit: int) -> list[str]:
        first = _build_key(prefix, name, "")
        rows = self._index.scan(first + after.encode() + b"\0", first + b"\xff", limit=limit)
        return [key[len(first) :].decode(errors="replace") for key, _ in rows]


def write_owners(blob: str, owners: Iterable[str], *, present: bool) -> list[Write]:
    """Return the writes that add owners of a blob to the index, or remove them."""
    return [(_build_key(OWNED, owner, blob), b"" if present else None) for owner in owners]


def write_sharers(blob: str, owners: list[str], *, present: bool) -> list[Write]:
    """Return the writes that add sharers of a blob to the index, or remove them."""
    value = b"" if present else None
    sharers = ((_build_key(SHARERS, blob, owner), value) for owner in owners)
    return [*sharers, *write_owners(blob, owners, present=present)]


def _build_key(prefix: bytes, first: str, second: str) -> bytes:
    return prefix + f"{first}\0{second}".encode()
