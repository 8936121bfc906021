"""Helpers that all parts of the DDFS benchmark use to connect, wait and print figures."""

import statistics
import time
from collections.abc import Callable

from peerdisco.client import Cluster
from peerdisco.client.target import parse_target
from peerdisco.client.transport.session import Session

SETTLE_S = 120.0

type Figures = dict[str, float | None]


def connect(address: str) -> Cluster:
    return Cluster(Session(parse_target(address)))


def say(text: str) -> None:
    print(text, flush=True)


def wait_until(condition: Callable[[], bool], what: str) -> None:
    deadline = time.monotonic() + SETTLE_S
    while not condition():
        if time.monotonic() > deadline:
            raise SystemExit(f"timed out after {SETTLE_S:.0f} s while waiting for {what}")
        time.sleep(0.1)


def format_median(values: list[float], digits: int = 0) -> str:
    """Format the median of some values, followed by all values if there are several."""
    median = f"{statistics.median(values):.{digits}f}"
    if len(values) == 1:
        return median
    return f"{median} (of {', '.join(f'{value:.{digits}f}' for value in values)})"
