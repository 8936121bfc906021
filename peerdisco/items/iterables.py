"""Whether reading the next item may run code of the program, and so change what was pickled."""

from __future__ import annotations

import gc
import sys
from collections import deque
from collections.abc import Iterator
from itertools import chain, count, cycle, islice, product, repeat
from typing import Any


class _Indexed:
    """Has no `__iter__`, like an array of numpy, so Python iterates over it by index."""

    def __getitem__(self, index: int) -> None:
        raise IndexError(index)


_COLLECTIONS: tuple[Any, ...] = (
    *([], (), {}, {}.values(), {}.items()),
    *(set(), deque(), "", b"", range(0)),
)
_INERT = {list, tuple, repeat, count, product, *(type(iter(one)) for one in _COLLECTIONS)}
_WRAPPERS = (zip, enumerate, islice, cycle)
_ITERATOR_BY_INDEX = type(iter(_Indexed()))


def runs_code(items: object) -> bool:
    """Whether iterating over `items` may run the program's own code."""
    if type(items) in _WRAPPERS:  # only the garbage collector can see into all of them
        sources = gc.get_referents(items)
        inner = chain.from_iterable(one if type(one) is tuple else (one,) for one in sources)
        return any(runs_code(one) for one in inner if isinstance(one, Iterator))
    if type(items) is _ITERATOR_BY_INDEX:
        numpy = sys.modules.get("numpy")
        return not (numpy and [type(one) for one in gc.get_referents(items)] == [numpy.ndarray])
    return type(items) not in _INERT
