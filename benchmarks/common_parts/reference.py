"""The current speed of this machine: a fixed Python workload, timed with every benchmark.

Virtual machines of one kind differ by a factor of three, and so does the same machine from day to
day. CPU-seconds of two runs can be compared after each was divided by its `reference_s`.
"""

from __future__ import annotations

import heapq
import os
import platform
import statistics
import time

import cbor2
from common_parts.trial import usually

EVENTS = usually(200_000, trial=1000)
ROUNDS = 5


class _Event:
    __slots__ = ("key", "value")

    def __init__(self, key: int, value: bytes) -> None:
        self.key = key
        self.value = value

    def decoded(self) -> int:
        decoded: list[int] = cbor2.loads(self.value)
        return decoded[0]


def _round() -> float:
    """Objects, calls, a heap, a dict and CBOR, as in a run of the simulator."""
    began = time.process_time()
    heap: list[tuple[int, int, _Event]] = []
    seen: dict[int, int] = {}
    for number in range(EVENTS):
        key = number * 7919 % 10_007
        heapq.heappush(heap, (key, number, _Event(key, cbor2.dumps([number, "event"]))))
        if len(heap) > 100:
            _, _, event = heapq.heappop(heap)
            seen[event.key] = event.decoded()
    return time.process_time() - began


def reference_s() -> float:
    """CPU-seconds of the fixed workload: the median of a few rounds."""
    return round(statistics.median(_round() for _ in range(ROUNDS)), 3)


def print_machine() -> float:
    """Print the first line of a benchmark; returns the `reference_s` in it."""
    reference = reference_s()
    print(
        f"load {os.getloadavg()[0]:.1f} on {os.cpu_count()} cores, "
        f"Python {platform.python_version()}, reference {reference} s",
        flush=True,
    )
    return reference
