"""Adaptive rate control: slowing a job while a server throttles it, and speeding up afterwards.

A busy provider throttles a few calls at any rate, and slowing down does not help. Successful calls
therefore earn an *allowance* of throttled responses, one for every eight successes. Only throttling
beyond that allowance counts as an *overload*.

Once per second, an overload lowers the rate according to the fraction of throttled calls, as DCTCP
does with its window. For a while afterwards, the server's limit is known to be near, so every
throttled response counts. However, responses within the allowance never push the rate far below the
rate that the server last accepted. This caution lasts as long as throttling keeps starting near
that rate, which shows that the server's limit is still there.
"""

import math

from peerdisco.spec.calls.call_limits import Tally

PERIOD_S = 1.0
GROWTH = 1.05
SHRINKING_MAX = 0.5
REFUSAL_WEIGHT = 4
STEADY_PERIODS = 5
GROWTH_MAX = 2.0
"""After `STEADY_PERIODS` without throttling, the rate's growth factor rises up to this maximum."""
RATE_MIN = 0.1
ALLOWANCE_PER_ANSWER = 0.125
ALLOWANCE_MAX = 5.0
CAUTIOUS_S = 20.0
CAUTIOUS_FLOOR = 0.9
LIMIT_TOLERANCE = 0.1
"""Throttling confirms the server's limit if it starts within this fraction of that limit."""
HOPELESS_S = 600.0
HOPELESS_CALLS = 5
"""A job fails if this many calls are throttled and none succeeds for `HOPELESS_S` seconds."""


class Throttle:
    """Estimates the call rate that a server accepts, based on its throttled responses.

    Attributes:
        rate: The allowed calls per second. This is infinite until the server is overloaded.
        paused_until: The end of a pause that the server has requested.
        is_hopeless: Whether the server has throttled every call for a long time.
    """

    def __init__(self, allowed: float, now: float, batch_size: int = 1) -> None:
        self._batch_size = batch_size
        self._allowance = ALLOWANCE_MAX
        self._is_overloaded = False
        self._cautious_until = now
        self._limit = 0.0
        """The rate that the server accepted when it was last overloaded."""
        self._was_throttled = False
        self._allowed = allowed
        self._period = Tally()
        self._began = now
        self._last_rate = 0.0
        self._calm_periods = 0
        self._refused = 0
        self._refused_since = now
        self.rate = math.inf
        self.paused_until = -math.inf
        self.is_hopeless = False

    def note(self, delta: Tally, pause_s: float, now: float, *, is_binding: bool) -> None:
        """Adjust the allowed call rate, using the successes and refusals that a task reports.

        Pass `is_binding=True` if the rate is what currently slows the job. Only then may it
        increase.
        """
        if pause_s:
            self.paused_until = max(self.paused_until, now + pause_s)
        self._check_hopeless(delta, now)
        self._spend_allowance(delta)
        period = self._period = self._period.plus(delta)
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
            self._limit = max(accepted, self._last_rate)
            self._is_overloaded = False
        elif now < self._cautious_until and self._confirms_limit(period, accepted):
            self._cautious_until = now + CAUTIOUS_S
        self._was_throttled = period.refused > 0
        self._period = Tally()
        self._began = now
        self._last_rate = accepted

    @property
    def _floor(self) -> float:
        return CAUTIOUS_FLOOR * self._limit

    def _confirms_limit(self, period: Tally, accepted: float) -> bool:
        """Return True if the server has just begun throttling at about its known rate limit."""
        is_near = abs(accepted - self._limit) <= LIMIT_TOLERANCE * self._limit
        return is_near and period.refused > 0 and not self._was_throttled

    def _spend_allowance(self, delta: Tally) -> None:
        change = (ALLOWANCE_PER_ANSWER * delta.returned - delta.refused) / self._batch_size
        self._is_overloaded |= self._allowance + change < 0
        self._allowance = min(max(0.0, self._allowance + change), ALLOWANCE_MAX)

    def _adjust(self, period: Tally, now: float, *, is_binding: bool) -> None:
        is_cautious = now < self._cautious_until and self.rate > self._floor
        counts_refusals = self._is_overloaded or is_cautious
        if period.refused > ALLOWANCE_PER_ANSWER / 2 * period.returned:  # Near the server's limit.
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
        """Return the factor by which to multiply the rate, given one period's outcomes."""
        self._calm_periods = 0 if period.refused else self._calm_periods + 1
        steps = 1 + max(0, self._calm_periods - STEADY_PERIODS)
        growth = min(GROWTH_MAX, 1 + (GROWTH - 1) * steps)
        fraction = period.refused / (period.returned + period.refused)
        return max(SHRINKING_MAX, growth - REFUSAL_WEIGHT * fraction)

    def _check_hopeless(self, delta: Tally, now: float) -> None:
        if delta.returned or not self._refused:
            self._refused = 0
            self._refused_since = now
        self._refused += delta.refused
        if delta.refused and self._refused >= HOPELESS_CALLS:
            self.is_hopeless = now - self._refused_since >= HOPELESS_S
