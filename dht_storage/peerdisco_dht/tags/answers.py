"""The results of `Tags`."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from peerdisco_dht.tags.head import Event, Urls


@dataclass(frozen=True, slots=True)
class TagInfo:
    """The result of a write.

    Attributes:
        version: The version that the write made, even if it was a retry; or the existing
            version when there was nothing to change.
    """

    name: str
    version: int


@dataclass(frozen=True, slots=True)
class Tag:
    """A tag.

    Attributes:
        version: Grows with every change.
        urls: Newest entry first; an entry is the URLs of its replicas. Empty for a long tag that
            was requested with `brief`.
        modified: Wall time of the last change, for display.
        owner: The creator, as given by the caller.
        read_protected: Whether it has a read token.
        write_protected: Whether it has a write token.
    """

    name: str
    version: int
    urls: tuple[Urls, ...]
    attrs: Mapping[str, str]
    modified: float
    owner: str = ""
    read_protected: bool = False
    write_protected: bool = False
    entries: int = 0


@dataclass(frozen=True, slots=True)
class TagHistory:
    """The last changes of a tag, newest first.

    Attributes:
        owner: The creator, as given by the caller.
        events: At most `head.HISTORY_MAX`.
    """

    name: str
    owner: str
    events: tuple[Event, ...]


@dataclass(frozen=True, slots=True)
class TagPage:
    """A page of tag names.

    Attributes:
        names: In order.
        next: Continue with `after=next`; None at the end.
        missing: Partitions that did not respond; names in them may be missing.
    """

    names: tuple[str, ...]
    next: str | None
    missing: tuple[int, ...]
