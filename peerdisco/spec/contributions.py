"""*Contributions*: a size and some data from each task, under a name, for all later stages. Pure.

They are part of a task's side results, whose rules they follow. The coordinator knows the sizes,
and decides by their totals (`stage_inputs.py`). Tasks use `peerdisco/functions/contributions.py`;
the coordinator's side is `coordination/state/contributions.py`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from hashlib import blake2b
from typing import NamedTuple

from peerdisco_common.codec import Message

MARK = "+"
"""Precedes the name in the key of a contribution. No key that a user puts has it."""
VERSION_BYTES = 16


class Contributed(Message, frozen=True, array_like=True):
    """What a task is told of the contributions under a name.

    Attributes:
        total: The sum of their sizes, with those of its own stage so far.
        count: How many tasks of earlier stages have contributed.
        version: Identifies the data of these tasks, and their order; empty if there are none.
    """

    name: str
    total: int
    count: int = 0
    version: str = ""


class Wanted(NamedTuple):
    """A task's request for the side results with one contribution, which travels as a key."""

    name: str
    version: str
    place: int

    @property
    def key(self) -> str:
        return f"{MARK}{self.name} {self.version} {self.place}"

    @classmethod
    def of(cls, key: str) -> Wanted:
        """Raises ValueError."""
        name, version, place = key.removeprefix(MARK).split()
        return cls(name, version, int(place))


class Gathered(NamedTuple):
    """The contributions of some stages under one name.

    Attributes:
        urls: The side results that hold them, one for each task, in the order of the tasks.
        marks: The union of their bitmaps (`pruning.py`), or None unless each of them has one.
    """

    total: int
    urls: Sequence[str]
    version: str
    marks: int | None = None


def version_of(urls: Iterable[str]) -> str:
    """The version of contributions. Their blobs are named by their contents."""
    return blake2b(" ".join(urls).encode(), digest_size=VERSION_BYTES).hexdigest()


def gathered(
    contributions: Iterable[tuple[str, int, str]],
    marks: Mapping[tuple[str, str], bytes] | None = None,
) -> dict[str, Gathered]:
    """Group contributions, each a name, a size and a URL, by their names.

    `marks` contains their bitmaps, keyed by name and URL.
    """
    totals: dict[str, int] = {}
    urls: dict[str, list[str]] = {}
    for name, size, url in contributions:
        totals[name] = totals.get(name, 0) + size
        urls.setdefault(name, []).append(url)
    return {
        name: Gathered(totals[name], some, version_of(some), _unite_marks(name, some, marks or {}))
        for name, some in urls.items()
    }


def _unite_marks(
    name: str, urls: Iterable[str], marks: Mapping[tuple[str, str], bytes]
) -> int | None:
    united = 0
    for url in urls:
        if (name, url) not in marks:
            return None
        united |= int.from_bytes(marks[name, url])
    return united


def told(earlier: Mapping[str, Gathered], own: Mapping[str, int]) -> tuple[Contributed, ...]:
    """What a task is told, given the totals of its own stage so far."""
    known = [
        Contributed(name, one.total + own.get(name, 0), len(one.urls), one.version)
        for name, one in earlier.items()
    ]
    known += (Contributed(name, total) for name, total in own.items() if name not in earlier)
    return tuple(sorted(known, key=lambda one: one.name))
