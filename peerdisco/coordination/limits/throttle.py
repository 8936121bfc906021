"""`Throttle`: lowers a job's rate while a server refuses calls, and raises it again. Pure.

Once a second the rate changes by the share of refused calls, as DCTCP does with a window. So an
overloaded server halves it, while a few addresses that never work cost a crawl little.
"""

from __future__ import annotations

import math

from peerdisco.spec.call_limits import Tally

PERIOD_S = 1.0
GROWTH, SHRINKING_MAX, REFUSAL_WEIGHT = 1.05, 0.5, 4
STEADY_PERIODS, GROWTH_MAX = 5, 2.0
"""After this many periods without a refusal the rate grows ever faster: the trouble may be over."""
RATE_MIN = 0.1
HOPELESS_S, HOPELESS_CALLS = 600.0, 5
"""A job ends if a server has refused this many calls, and answered none for this long."""


class Throttle:
    """The rate that a server seems to allow.

    Attributes:
        rate: Calls per second; infinite until a call is refused.
        paused_until: The end of the pause that a server has asked for.
        is_hopeless: Whether it has only refused calls for a long time.
    """

    def __init__(self, allowed: float, now: float) -> None:
        self._allowed = allowed
        self._period, self._began, self._last_rate = Tally(), now, 0.0
        self._calm_periods = 0
        self._refused, self._refused_since = 0, now
        self.rate, self.paused_until, self.is_hopeless = math.inf, -math.inf, False

    def note(self, news: Tally, pause_s: float, now: float, *, is_binding: bool) -> None:
        """Take what a task has counted. The rate grows only while it `is_binding`."""
        if pause_s:
            self.paused_until = max(self.paused_until, now + pause_s)
        self._judge(news, now)
        period = self._period = self._period.plus(news)
        passed_s = now - self._began
        accepted = (period.made - period.refused) / max(passed_s, PERIOD_S)
        if news.refused and self.rate == math.inf:
            least = SHRINKING_MAX * self._allowed if self._allowed < math.inf else 1.0
            self.rate = min(self._allowed, max(accepted, self._last_rate, least))
            self._calm_periods = 0
        elif passed_s < PERIOD_S or not period.returned + period.refused:
            return
        elif (factor := self._factor(period)) < 1 or is_binding:
            self.rate = max(self.rate * factor, min(RATE_MIN, self._allowed))
            self.rate = math.inf if self.rate > self._allowed else self.rate
        self._period, self._began, self._last_rate = Tally(), now, accepted

    def _factor(self, period: Tally) -> float:
        self._calm_periods = 0 if period.refused else self._calm_periods + 1
        steps = 1 + max(0, self._calm_periods - STEADY_PERIODS)
        growth = min(GROWTH_MAX, 1 + (GROWTH - 1) * steps)
        share = period.refused / (period.returned + period.refused)
        return max(SHRINKING_MAX, growth - REFUSAL_WEIGHT * share)

    def _judge(self, news: Tally, now: float) -> None:
        if news.returned or not self._refused:
            self._refused, self._refused_since = 0, now
        self._refused += news.refused
        if news.refused and self._refused >= HOPELESS_CALLS:
            self.is_hopeless = now - self._refused_since >= HOPELESS_S
