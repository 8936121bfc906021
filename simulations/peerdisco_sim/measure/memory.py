"""Measures the memory of one node's coordinator, in a process that simulates hundreds of nodes."""

import gc
import sys
from array import array
from collections import deque

from peerdisco.node.coordination.ports import Ports

PLAIN = (dict, list, tuple, set, frozenset, deque, str, bytes, bytearray, array, int, float)
OWNERS = (
    "peerdisco.node.coordination",
    "peerdisco.messages",
    "peerdisco.spec.messages.stage_messages",
    "peerdisco.spec.messages.task_messages",
    "peerdisco_election",
)
"""The packages whose objects are counted, along with the plain data that they refer to."""


def bytes_held(root: object) -> int:
    """Estimate the memory of a job's coordinator, by summing the objects reachable from `root`.

    Only job objects, Raft objects and plain Python objects are counted.
    """
    seen = {id(root)}
    waiting = [root]
    total = 0
    while waiting:
        current = waiting.pop()
        total += sys.getsizeof(current)
        # The garbage collector does not see the fields of all Structs, nor keys that are strings.
        fields = [
            getattr(current, name) for name in getattr(type(current), "__struct_fields__", ())
        ]
        for part in (
            *fields,
            *gc.get_referents(current),
            *(current if isinstance(current, dict) else ()),
        ):
            is_ours = type(part).__module__.startswith(OWNERS) and not isinstance(part, Ports)
            if (is_ours or isinstance(part, PLAIN)) and id(part) not in seen:
                seen.add(id(part))
                waiting.append(part)
    return total
