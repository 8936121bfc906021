"""Detection of iterables that run user code, which could mutate objects already pickled."""

import gc
import sys
from collections import deque
from collections.abc import Iterator
from itertools import chain, count, cycle, islice, product, repeat
from typing import Any


class _Indexed:
    """A class without `__iter__`, used to obtain the iterator type that NumPy arrays use."""

    def __getitem__(self, index: int) -> None:
        raise IndexError(index)


_COLLECTIONS: tuple[Any, ...] = (
    *([], (), {}, {}.values(), {}.items()),
    *(set(), deque(), "", b"", range(0)),
)
_INERT = {
    list,
    tuple,
    repeat,
    count,
    product,
    *(type(iter(collection)) for collection in _COLLECTIONS),
}
_WRAPPERS = (zip, enumerate, islice, cycle)
_ITERATOR_BY_INDEX = type(iter(_Indexed()))


def runs_code(items: object) -> bool:
    """Return True if iterating over `items` may run the user's code, as a generator does."""
    if type(items) in _WRAPPERS:  # Only `gc` can reveal the iterators that these types wrap.
        sources = gc.get_referents(items)
        inner = chain.from_iterable(
            source if type(source) is tuple else (source,) for source in sources
        )
        return any(runs_code(referent) for referent in inner if isinstance(referent, Iterator))
    if type(items) is _ITERATOR_BY_INDEX:
        numpy = sys.modules.get("numpy")
        return not (
            numpy and [type(referent) for referent in gc.get_referents(items)] == [numpy.ndarray]
        )
    return type(items) not in _INERT
