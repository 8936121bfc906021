"""The common prefix of names, with which one listing can find them all."""

from collections.abc import Sequence
from itertools import takewhile


def common_prefix(names: Sequence[str]) -> str:
    """Return the longest string with which all names begin, or "" if there are no names."""
    columns = zip(*names, strict=False)
    shared = takewhile(lambda column: min(column) == max(column), columns)
    return "".join(column[0] for column in shared)
