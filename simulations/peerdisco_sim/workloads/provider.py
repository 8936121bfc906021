"""A mock of a paid API, which simulated workers can reach regardless of network faults."""

import asyncio
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any
from weakref import WeakKeyDictionary

from peerdisco.dataflow.values.item_results import Failure
from peerdisco.spec.calls.call_limits import CallRequest
from peerdisco_sim.rules.calls import Attempt, Call, CallRules, Job
from peerdisco_sim.streams import Stream
from peerdisco_sim.workloads.calls import BALLAST_BYTES, RAISES, RETURNS, Item, change_some
from peerdisco_sim.world.call_loop import CallLoop
from peerdisco_sim.world.world import World

FLAKY, REFUSED, PAUSED = "flaky", "refused", "paused"
"""The fates of items whose first call fails: a broken connection, a 429, a 429 with Retry-After."""
RETRY_AFTER_S = 1.5
QUICK_S = (0.002, 0.05, 0.3)
SLOW_S = (2.5, 7.0)
"""The durations of slow calls; the longer one outlasts a change of coordinator."""

_PROVIDERS: WeakKeyDictionary[World, Provider] = WeakKeyDictionary()


class TooManyCalls(Exception):
    """The error for HTTP status 429, with the attributes that HTTP client libraries provide."""

    status_code = 429

    @property
    def headers(self) -> dict[str, float]:
        return {"Retry-After": RETRY_AFTER_S} if self.args[1] == PAUSED else {}


ERRORS = {RAISES: KeyError, FLAKY: ConnectionError, REFUSED: TooManyCalls, PAUSED: TooManyCalls}


class Provider:
    """A simulated paid API, which logs all calls so that the call limits can be checked.

    Attributes:
        calls: All calls so far; the value of each is its number here.
    """

    def __init__(self, world: World, fail: Callable[[str, str, str], None]) -> None:
        self.rules = CallRules(fail)
        self.jobs: dict[str, Job] = {}
        self.calls: list[Call] = []
        self._attempts: dict[CallLoop, Attempt] = {}
        self._asked: dict[str, None] = {}
        _PROVIDERS[world] = self

    def begin(self, loop: CallLoop, token: str) -> tuple[int, bool]:
        """Log a call; return its number, and whether it is the first for its item."""
        if loop.on_grant is None:
            self._follow(loop)
        is_first = token not in self._asked
        self._asked[token] = None
        self.calls.append(self.rules.began(self._attempts[loop], token, loop.world.now))
        return len(self.calls) - 1, is_first

    def _follow(self, loop: CallLoop) -> None:
        """Start observing a task's call permits and its end, when it makes its first call."""
        job, world = self.jobs[loop.task.jobname], loop.world
        attempt = self._attempts[loop] = Attempt(job, loop.node.name, world.now)

        def granted(request: CallRequest, asked_at: float) -> None:
            attempt.granted(asked_at, world.now, is_last=request.is_last)

        def stopped() -> None:
            for call in [other for other in job.in_flight if other.attempt is attempt]:
                self.rules.ended(call, world.now, has_value=False)

        loop.on_grant, loop.on_stop = granted, stopped

    def explains(self, job: Job, item: Item, result: Any) -> bool:
        """Return True if `result` is a response that the provider gave for this item."""
        if not isinstance(result, Failure):
            call = self.calls[result]
            source = call.attempt.job
            is_shared = bool(job.limits.remember) and source.limits.remember == job.limits.remember
            return call.argument == item.token and call.has_value and (source is job or is_shared)
        error = result.exception
        if "max_calls" in str(error) or isinstance(error, TooManyCalls):
            return job.is_spent
        return (type(error), error.args) == (ERRORS.get(item.fate), (item.token, item.fate))


async def ask(token: str, seconds: float, fate: str, _data: bytes) -> int:
    """Call the provider for an item, and return the number of the call."""
    loop = asyncio.get_running_loop()
    assert isinstance(loop, CallLoop)
    provider = _PROVIDERS[loop.world]
    number, is_first = provider.begin(loop, token)
    has_value = False
    try:
        await asyncio.sleep(seconds)
        has_value = fate == RETURNS or (fate != RAISES and not is_first)
    finally:
        provider.rules.ended(provider.calls[number], loop.world.now, has_value=has_value)
    if not has_value:
        raise ERRORS[fate](token, fate)
    return number


# Results have tracebacks, and the path of the checkout must not change a run.
ask.__code__ = ask.__code__.replace(co_filename="<provider>")


def draw_questions(draws: Stream, tokens: Iterator[str], count: int, slow_max: int) -> list[Item]:
    """Generate random items: mostly quick, with a few slow, failing, throttled or large ones."""
    mean_s = draws.choice(QUICK_S)
    items = [Item(next(tokens), draws.uniform(0, 2 * mean_s), RETURNS, b"") for _ in range(count)]

    change = partial(change_some, draws, items)

    change(draws.randint(0, slow_max), seconds=draws.choice(SLOW_S))
    change(draws.choice((0, 3)), fate=draws.choice((RAISES, FLAKY)))
    change(draws.choice((0, 0, 1, 2)), fate=draws.choice((REFUSED, PAUSED)))
    change(draws.random() < 0.3, data=draws.randbytes(BALLAST_BYTES))
    return items
