"""Measures this machine's current speed by timing a fixed Python workload.

Virtual machines of the same kind differ by a factor of three, and so does one machine from day to
day. Benchmarks therefore report `reference_s`. To compare the CPU seconds of two runs, divide each
by its `reference_s`.
"""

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

    def decode(self) -> int:
        decoded: list[int] = cbor2.loads(self.value)
        return decoded[0]


def _time_round() -> float:
    """Return the CPU seconds of one round of a workload that resembles a run of the simulator."""
    began = time.process_time()
    heap: list[tuple[int, int, _Event]] = []
    seen: dict[int, int] = {}
    for number in range(EVENTS):
        key = number * 7919 % 10_007
        heapq.heappush(heap, (key, number, _Event(key, cbor2.dumps([number, "event"]))))
        if len(heap) > 100:
            _, _, event = heapq.heappop(heap)
            seen[event.key] = event.decode()
    return time.process_time() - began


def reference_s() -> float:
    """Return the CPU seconds of the fixed reference workload, as the median of a few rounds."""
    return round(statistics.median(_time_round() for _ in range(ROUNDS)), 3)


def print_machine() -> float:
    """Print the machine's load, cores, Python version and reference time, and return that time."""
    reference = reference_s()
    print(
        f"load {os.getloadavg()[0]:.1f} on {os.cpu_count()} cores, "
        f"Python {platform.python_version()}, reference {reference} s",
        flush=True,
    )
    return reference
