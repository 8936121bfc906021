"""The items of simulated maps and Executors, with their behaviour and their expected results."""

import zlib
from collections import Counter
from collections.abc import Iterator
from functools import partial
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary

from peerdisco.dataflow.values.item_results import Failure
from peerdisco.items.parcels import BLOB_BYTES_MIN
from peerdisco_sim.streams import Stream
from peerdisco_sim.world.processes import computing
from peerdisco_sim.world.world import World

RETURNS, RAISES, CRASHES = "returns", "raises", "crashes"
AGAIN = "again "
"""The prefix of an item's token when its runs in a resumed map are counted."""
QUICK_S = (1e-5, 0.003, 0.05)
SLOW_S = (0.4, 2.5)
"""The durations of slow items; the longer one exceeds a task's time slice."""
SLOW_MAX = 5
BALLAST_BYTES = 10_000
"""The size of data that makes an item's block too large for the job's log."""

_RUNS: WeakKeyDictionary[World, Counter[str]] = WeakKeyDictionary()


class Item(NamedTuple):
    """One item of a simulated map, consisting of the arguments for `perform`.

    `token` is unique, except that a resumed map uses the same token again.
    """

    token: str
    seconds: float
    fate: str
    data: bytes

    @property
    def has_blob(self) -> bool:
        return len(self.data) >= BLOB_BYTES_MIN

    def explains(self, result: Any) -> bool:
        """Return True if `result` is the value or the error that this item must produce."""
        if isinstance(result, Failure):
            error = result.exception
            return (self.fate, type(error), error.args) == (RAISES, KeyError, (self.token,))
        return (self.fate, result) == (RETURNS, (self.token, zlib.crc32(self.data)))


def perform(token: str, seconds: float, fate: str, data: bytes) -> tuple[str, int]:
    """Process one item: record the call, let its time pass, and then return, raise or crash."""
    process = computing()
    if not process.is_doomed:
        runs_in(process.world)[token] += 1
        process.spend(seconds)
        process.is_doomed = fate == CRASHES
    if fate == RAISES:
        raise KeyError(token)
    return token, zlib.crc32(data)


def perform_again(token: str, seconds: float, fate: str, data: bytes) -> tuple[str, int]:
    """Run an item of a resumed map like `perform`, but count its runs separately."""
    process = computing()
    if not process.is_doomed:
        runs_in(process.world)[token] -= 1
        runs_in(process.world)[AGAIN + token] += 1
    return perform(token, seconds, fate, data)


# Results have tracebacks, and the path of the checkout must not change a run.
perform.__code__ = perform.__code__.replace(co_filename="<calls>")
perform_again.__code__ = perform_again.__code__.replace(co_filename="<calls>")


def runs_in(world: World) -> Counter[str]:
    """Return the counter of how often workers have started each item in this world."""
    return _RUNS.setdefault(world, Counter())


def draw_items(draws: Stream, tokens: Iterator[str], shared: bytes) -> list[Item]:
    """Generate a block of random items: mostly quick, with a few slow, failing or large ones."""
    seconds, count = draws.choice(QUICK_S), draws.choice((1, 2, 8, 30, 120))
    items = [Item(next(tokens), seconds, RETURNS, b"") for _ in range(count)]

    change = partial(change_some, draws, items)

    change(draws.choice((0, draws.randint(1, SLOW_MAX))), seconds=draws.choice(SLOW_S))
    change(draws.choice((0, 1, count)), fate=RAISES)
    change(draws.random() < 0.12, fate=CRASHES)
    change(draws.random() < 0.4, data=draws.randbytes(BALLAST_BYTES))
    change(draws.choice((0, 3)), data=shared)
    return items


def change_some(draws: Stream, items: list[Item], times: int, **fields: Any) -> None:
    """Set the given fields of `times` randomly chosen items."""
    for number in draws.choices(range(len(items)), k=times):
        items[number] = items[number]._replace(**fields)


def draw_shared(draws: Stream) -> bytes:
    """Return a large random value for several items to share, or b"" for most jobs."""
    return draws.randbytes(BLOB_BYTES_MIN) if draws.random() < 0.3 else b""
