"""Labels that let several tasks divide an oversized partition of a join. This module is pure.

Each input of a join is a *side*, and writes to labels of its own. The coordinator can therefore see
which side makes a partition large. The labels of one partition are consecutive:

    | left side: piece 0, 1, 2, ... | right side: piece 0, 1, 2, ... |

Usually, one task reads several whole partitions. If a partition is too large, several tasks each
read a `Share` of one side's pieces, and all of the other side. Piece 0 always goes to the first of
these tasks. A partitioned write works in the same way, with only one side.

`dataset/plan/stages/skew.py` declares the sides, `dataflow/columns/pieces.py` writes the pieces,
and `node/coordination/state/divided_sides.py` chooses the shares.
"""

import enum
from itertools import count
from math import gcd

from peerdisco_common.codec import Message

PIECES = 1 << 10
PARTITION_LABELS = 2 * PIECES
PARTITIONS_MAX = 1 << 15
"""The maximum number of partitions of a stage's sides together, which limits a task's outputs."""
JOIN_LABELS = PARTITIONS_MAX * PARTITION_LABELS
"""The number of labels of each join. Lower labels than this are ordinary partitions."""


class Divisible(enum.StrEnum):
    """Which rows of a side may go to any of the tasks that divide a partition.

    With REPEATS, piece 0 has at least one row for each key. The first task then knows which rows of
    the other side have no match. With NEEDLESS_REPEATS, the further rows of a key may be dropped.
    """

    NONE = "none"
    ALL = "all"
    REPEATS = "repeats"
    NEEDLESS_REPEATS = "needless repeats"


class Side(Message, frozen=True, array_like=True):
    """Describes how the rows of one input of a join are shuffled.

    Attributes:
        name: The name of the side's tables.
        label: The side's first label, or 0 if it uses the ordinary labels.
        spreads_nulls: Whether rows with a null key may go to any partition.
    """

    name: str
    label: int
    divisible: Divisible
    spreads_nulls: bool


def find_first_label(join: int, side: int) -> int:
    """Return the first label of a side, given the number of its join within the stage."""
    return (join + 1) * JOIN_LABELS + side * PIECES


def find_side(label: int) -> int:
    """Return 0 for a label of a left side, and 1 for a label of a right side."""
    return label // PIECES % 2


def find_partition(label: int) -> int:
    """Return the number of a label's partition within its join, for display."""
    return label if label < JOIN_LABELS else label % JOIN_LABELS // PARTITION_LABELS


def find_partition_labels(label: int) -> tuple[int, int]:
    """Return the first and the last label of the partition to which a label belongs."""
    if label < JOIN_LABELS:
        return label, label
    first = label - label % PARTITION_LABELS
    return first, first + PARTITION_LABELS - 1


def is_divided(label: int, share: tuple[int, int]) -> bool:
    """Return True if the task with this first label and share reads only a part of a side."""
    return label >= JOIN_LABELS and share[1] > 1


class Share(Message, frozen=True, array_like=True):
    """The outputs that one of the `tasks` of a divided partition reads.

    Attributes:
        label: A label of the divided side.
        stride: The distance between the tasks that receive the first pieces of two neighbouring
            producers.
    """

    label: int
    number: int
    tasks: int
    stride: int

    @classmethod
    def of(cls, labels: tuple[int, int], share: tuple[int, int]) -> Share | None:
        """Return the share of a task, or None if the task reads all outputs with its labels."""
        first, last = labels
        if not is_divided(first, share):
            return None
        # With a common factor, the same tasks would receive every producer's short last piece.
        stride = next(step for step in count(last - first + 1) if gcd(step, share[1]) == 1)
        return cls(first, *share, stride)

    @property
    def labels(self) -> tuple[int, int]:
        """The first and the last label of the whole partition."""
        return find_partition_labels(self.label)

    def includes(self, producer: int, label: int) -> bool:
        """Return True if the task reads an output of the partition, given its task's number."""
        if find_side(label) != find_side(self.label):
            return True
        piece = label % PIECES
        return self.number == ((producer * self.stride + piece) % self.tasks if piece else 0)
