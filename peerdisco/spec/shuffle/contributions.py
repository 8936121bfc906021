"""Defines contributions, which are named values that tasks publish for later stages.

Each contribution consists of a size and some data. Pure: it does no I/O and reads no clock.

Contributions are part of a task's side results. The coordinator knows their sizes, and bases
decisions on the totals (`stage_inputs.py`). Tasks use `peerdisco/functions/contributions.py`, and
the coordinator uses `coordination/state/contributions.py`.
"""

from collections.abc import Iterable, Mapping, Sequence
from hashlib import blake2b
from typing import NamedTuple

from peerdisco_common.codec import Message

INFERRED_TYPES = "dataset-columns:"
"""Begins the keys under which a query's tasks store column types. A hash of the types follows."""
MARK = "+"
"""The prefix of a contribution's key. The keys of users' side results never have it."""
VERSION_BYTES = 16


class Contributed(Message, frozen=True, array_like=True):
    """A summary of the values (contributions) that tasks have published under one name.

    Each task of a later stage receives such a summary.

    Attributes:
        total: The sum of the contributions' sizes, including those of the task's own stage so far.
        count: How many tasks of earlier stages have contributed.
        version: Identifies the data of these tasks, and their order; empty if there are none.
    """

    name: str
    total: int
    count: int = 0
    version: str = ""


class Wanted(NamedTuple):
    """A task's request to read values (contributions) that earlier tasks have published.

    The request is sent as a key for looking up side results, the values that tasks store with
    `put`. A node responds with a *page*: the record streams with the side results of one or more
    tasks, from `place` on.
    """

    name: str
    version: str
    place: int

    @property
    def key(self) -> str:
        return f"{MARK}{self.name} {self.version} {self.place}"

    @classmethod
    def of(cls, key: str) -> Wanted:
        """Parse a request from its key. Raises ValueError if the key is malformed."""
        name, version, place = key.removeprefix(MARK).split()
        return cls(name, version, int(place))


class Gathered(NamedTuple):
    """The values (contributions) that the tasks of some stages have published under one name.

    Attributes:
        urls: The side results that hold them, one for each task, in the order of the tasks.
        marks: The union of their bitmaps (`pruning.py`), or None unless each of them has one.
    """

    total: int
    urls: Sequence[str]
    version: str
    marks: int | None = None


def version_of(urls: Iterable[str]) -> str:
    """Return a hash that identifies a list of contributions (values for later stages).

    The hash is computed from their content-addressed URLs.
    """
    return blake2b(" ".join(urls).encode(), digest_size=VERSION_BYTES).hexdigest()


def group_contributions(
    contributions: Iterable[tuple[str, int, str]],
    marks: Mapping[tuple[str, str], bytes] | None = None,
) -> dict[str, Gathered]:
    """Group contributions (values that tasks publish for later stages) by their names.

    Each contribution is given as a name, a size and a URL.

    `marks` contains their bitmaps, keyed by name and URL.
    """
    totals: dict[str, int] = {}
    urls: dict[str, list[str]] = {}
    for name, size, url in contributions:
        totals[name] = totals.get(name, 0) + size
        urls.setdefault(name, []).append(url)
    return {
        name: Gathered(
            totals[name],
            task_urls,
            version_of(task_urls),
            _unite_marks(name, task_urls, marks or {}),
        )
        for name, task_urls in urls.items()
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


def summarize_contributions(
    earlier: Mapping[str, Gathered], own: Mapping[str, int]
) -> tuple[Contributed, ...]:
    """Summarize the values that earlier tasks have published, for sending to a task.

    There is one summary for each name, and they are sorted by name.

    `earlier` contains the contributions of earlier stages, and `own` the total sizes that the
    task's own stage has contributed so far.
    """
    summaries = [
        Contributed(name, summary.total + own.get(name, 0), len(summary.urls), summary.version)
        for name, summary in earlier.items()
    ]
    summaries += (Contributed(name, total) for name, total in own.items() if name not in earlier)
    return tuple(sorted(summaries, key=lambda summary: summary.name))
