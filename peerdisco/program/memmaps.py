"""Pickles a writable `numpy.memmap` as a read-only copy.

On a node, writes to the copy would never reach the file, so they should fail instead of being lost.
"""

import operator
import sys
from typing import Any

ARRAY_CLASS = "numpy.ndarray"

NOTE = (
    "A numpy.memmap arrives as a read-only copy, and so does a shared value. To fill a file, pass "
    "its name and open it in the function, or return the values; for a copy to write to, call "
    ".copy()."
)


def reduce_memmap(array: Any) -> tuple[Any, ...] | None:
    """Return a reduce tuple that turns a writable memory-mapped array into a read-only copy.

    Returns None for any other array.
    """
    numpy = sys.modules["numpy"]
    owner = array
    while isinstance(owner.base, numpy.ndarray):
        owner = owner.base
    if getattr(owner, "mode", None) not in ("r+", "w+") or not isinstance(owner, numpy.memmap):
        return None
    if not array.flags.writeable or type(array) not in (numpy.ndarray, numpy.memmap):
        return None
    data = numpy.asarray(array, order="A" if array.flags.forc else "C").view()
    data.flags.writeable = False
    return operator.methodcaller("view", type(array)), (data,)


def is_refused_write(error: BaseException) -> bool:
    """Return True if the error may come from writing to a read-only copy of a NumPy array."""
    return type(error) is ValueError and "read-only" in str(error)
