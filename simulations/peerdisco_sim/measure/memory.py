"""The memory of one node's coordinator, in a process that holds hundreds of nodes."""

from __future__ import annotations

import gc
import sys
from array import array
from collections import deque

from peerdisco.node.coordination.ports import Ports

PLAIN = (dict, list, tuple, set, frozenset, deque, str, bytes, bytearray, array, int, float)
OWNERS = ("peerdisco.node.coordination", "peerdisco.messages", "peerdisco_election")
"""The packages whose objects are counted, along with the plain data that they refer to."""


def bytes_held(root: object) -> int:
    """Sum the sizes of the job, Raft and plain objects that can be reached from `root`."""
    seen, waiting, total = {id(root)}, [root], 0
    while waiting:
        one = waiting.pop()
        total += sys.getsizeof(one)
        # The garbage collector does not see the fields of all Structs, nor keys that are strings.
        fields = [getattr(one, name) for name in getattr(type(one), "__struct_fields__", ())]
        for part in (*fields, *gc.get_referents(one), *(one if isinstance(one, dict) else ())):
            is_ours = type(part).__module__.startswith(OWNERS) and not isinstance(part, Ports)
            if (is_ours or isinstance(part, PLAIN)) and id(part) not in seen:
                seen.add(id(part))
                waiting.append(part)
    return total
