"""The counter that reveals whether a data directory has been replaced by an older copy.

Pure: it does no I/O and reads no clock.

A node saves each value of its counter before it tells other nodes about that value. If another node
remembers a value that the data directory has never reached, the directory has therefore lost
writes. A crash cannot cause that, and neither can restoring all nodes of a stopped cluster.

A plain number would not be enough. A restored node can run while the nodes that know its last value
are down, and would soon count past that value. Each start therefore counts under a random ID.
"""

from collections.abc import Sequence

from peerdisco_common.codec import Message

STARTS_MAX = 256
"""How many earlier starts a node remembers. Values from even older starts are accepted."""


class Counter(Message, frozen=True, array_like=True):
    """A position in the life of a node's data directory.

    Attributes:
        overrides: How often an operator has accepted an outdated copy of the directory.
        start: The number of the node's start, counted from 1.
        start_id: Random bytes, which distinguish two starts with the same number.
        steps: How often the counter has advanced since that start.
    """

    overrides: int = 0
    start: int = 0
    start_id: bytes = b""
    steps: int = 0


def has_reached(history: Sequence[Counter], remembered: Counter) -> bool:
    """Return True if a data directory has reached the value that another node remembers.

    `history` contains the last value of each of the directory's starts, with the oldest first.
    """
    overrides = history[-1].overrides
    if remembered.overrides != overrides:
        return remembered.overrides < overrides
    if remembered.start < history[0].start:
        return True
    return any(
        own.start_id == remembered.start_id and own.steps >= remembered.steps for own in history
    )
