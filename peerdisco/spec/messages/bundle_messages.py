"""The messages that describe a large stage's shuffle outputs in per-node groups (bundles).

See `coordination/state/bundles.py`.

Like those in `peerdisco/messages.py`, their fields are appended with a default and never reordered.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Mapping, Sequence

from peerdisco.spec.shuffle.sides import Share
from peerdisco_common.codec import Message


class Member(Message, frozen=True, array_like=True, gc=False):
    """Identifies a task whose shuffle outputs are stored on a particular node.

    Attributes:
        place: Its position in the order in which the stage's outputs are read.
        directory: The directory of its outputs, relative to the node's data directory.
    """

    place: int
    task: int
    directory: str
    digest: str

    @classmethod
    def of(cls, place: int, task: int, url: str, digest: str) -> Member:
        """Create a `Member` for a task, given the URL of one of its outputs."""
        return cls(place, task, url.split("/", 3)[-1].rpartition("/")[0], digest)

    @property
    def attempt(self) -> str:
        return self.directory.rpartition("/")[2]


class Bundle(Message, frozen=True, array_like=True, gc=False):
    """Identifies a group of a stage's shuffle outputs that are stored on one node.

    See `coordination/state/bundles.py`.
    """

    node: str
    id: str


class BundleContents(Message, frozen=True, array_like=True):
    """The contents of a bundle, which is a group of shuffle outputs on one node.

    `members` lists the tasks that wrote the outputs. `starts` lists the first partition (label) of
    each task that reads them, in order.
    """

    members: tuple[Member, ...]
    starts: tuple[int, ...]


class Bundled(Message, frozen=True, array_like=True):
    """A task's shuffle inputs, described as per-node groups (bundles) instead of one by one.

    Attributes:
        bundles: An encoded tuple of Bundles, since it is the same for thousands of tasks.
        labels: The first and the last label that the task reads; None for all.
        records: The total number of records that the task reads. It is an estimate if
            `share` is set.
        share: The outputs that the task reads, if it does not read all that have these labels.
    """

    bundles: bytes
    labels: tuple[int, int] | None
    records: int
    share: Share | None = None


class Sums(Message, frozen=True, array_like=True):
    """The bytes and records that some tasks have written to each partition (label).

    The entries are sorted by label.
    """

    labels: tuple[int, ...] = ()
    sizes: tuple[int, ...] = ()
    records: tuple[int, ...] = ()

    @classmethod
    def of(cls, totals: Mapping[int, Sequence[int]]) -> Sums:
        """Build the sums from a mapping of partition labels to (size, records) pairs."""
        labels = tuple(sorted(totals))
        sizes = tuple([totals[label][0] for label in labels])
        return cls(labels, sizes, tuple([totals[label][1] for label in labels]))

    def between(self, first: int, last: int) -> tuple[int, int]:
        """Return the total bytes and records of the partitions `first` to `last`, inclusive."""
        part = slice(bisect_left(self.labels, first), bisect_right(self.labels, last))
        return sum(self.sizes[part]), sum(self.records[part])
