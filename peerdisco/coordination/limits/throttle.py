"""`Throttle`: lowers a job's rate while a server refuses calls, and raises it again. Pure.

A busy provider refuses a few calls however slowly they come, and slowing down does not help. So
answers earn an *allowance* of refusals, and only refusals beyond it are an *overload*. Once a
second, an overload lowers the rate by the fraction of refused calls, as DCTCP does with a window.
For a while after an overload the server's limit is near, so every refusal counts; but those within
the allowance never push the rate far below what the server accepted then.
"""

from __future__ import annotations

import math

from peerdisco.spec.call_limits import Tally

PERIOD_S = 1.0
GROWTH, SHRINKING_MAX, REFUSAL_WEIGHT = 1.05, 0.5, 4
STEADY_PERIODS, GROWTH_MAX = 5, 2.0
"""After this many periods without a refusal the rate grows ever faster: the trouble may be over."""
RATE_MIN = 0.1
ALLOWANCE_PER_ANSWER = 0.125
ALLOWANCE_MAX = 5.0
CAUTIOUS_S = 20.0
CAUTIOUS_FLOOR = 0.9
HOPELESS_S, HOPELESS_CALLS = 600.0, 5
"""A job ends if a server has refused this many calls, and answered none for this long."""


class Throttle:
    """The rate that a server seems to allow.

    Attributes:
        rate: Calls per second; infinite until the server is overloaded.
        paused_until: The end of the pause that a server has asked for.
        is_hopeless: Whether it has only refused calls for a long time.
    """

    def __init__(self, allowed: float, now: float, batch_size: int = 1) -> None:
        self._batch_size = batch_size
        self._allowance = ALLOWANCE_MAX
        self._is_overloaded = False
        self._cautious_until = now
        self._floor = 0.0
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
        self._spend_allowance(news)
        period = self._period = self._period.plus(news)
        passed_s = now - self._began
        accepted = (period.made - period.refused / self._batch_size) / max(passed_s, PERIOD_S)
        if self._is_overloaded and self.rate == math.inf:
            least = SHRINKING_MAX * self._allowed if self._allowed < math.inf else 1.0
            self.rate = min(self._allowed, max(accepted, self._last_rate, least))
            self._calm_periods = 0
        elif passed_s < PERIOD_S or not period.returned + period.refused:
            return
        else:
            self._adjust(period, now, is_binding=is_binding)
        if self._is_overloaded:
            self._cautious_until = now + CAUTIOUS_S
            self._floor = CAUTIOUS_FLOOR * max(accepted, self._last_rate)
            self._is_overloaded = False
        self._period, self._began, self._last_rate = Tally(), now, accepted

    def _spend_allowance(self, news: Tally) -> None:
        change = (ALLOWANCE_PER_ANSWER * news.returned - news.refused) / self._batch_size
        self._is_overloaded |= self._allowance + change < 0
        self._allowance = min(max(0.0, self._allowance + change), ALLOWANCE_MAX)

    def _adjust(self, period: Tally, now: float, *, is_binding: bool) -> None:
        is_cautious = now < self._cautious_until and self.rate > self._floor
        counts_refusals = self._is_overloaded or is_cautious
        if period.refused > ALLOWANCE_PER_ANSWER / 2 * period.returned:  # the limit may be near
            self._calm_periods = max(0, self._calm_periods - 2)
        factor = self._factor(period if counts_refusals else Tally(returned=1))
        if factor < 1 or is_binding:
            floor = min(self._floor, self.rate)
            if self._is_overloaded:
                answered = period.returned / (period.returned + period.refused)
                floor = CAUTIOUS_FLOOR * answered * self.rate
            rate = max(self.rate * factor, floor, min(RATE_MIN, self._allowed))
            self.rate = math.inf if rate > self._allowed else rate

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
