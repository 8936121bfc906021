"""Tracks the web hosts that have asked a job to pause its requests, with `Retry-After`.

Pure: it does no I/O and reads no clock.
"""

from collections.abc import Iterable

HOSTS_MAX = 256
"""With more paused hosts, the oldest pause holds only for the items that already wait for it."""


class HostPauses:
    """Records until when requests to each web host are paused.

    Messages contain the remaining seconds instead of the end times, because the clocks of nodes
    differ.
    """

    def __init__(self) -> None:
        self._ends: dict[str, float] = {}

    def __bool__(self) -> bool:
        return bool(self._ends)

    def add(self, pauses: Iterable[tuple[str, float]], now: float) -> None:
        self._ends = {host: end for host, end in self._ends.items() if end > now}
        for host, seconds in pauses:
            self._ends[host] = max(now + seconds, self._ends.get(host, now))
            if len(self._ends) > HOSTS_MAX:
                del self._ends[next(iter(self._ends))]

    def remaining(self, now: float) -> tuple[tuple[str, float], ...]:
        return tuple((host, end - now) for host, end in self._ends.items() if end > now)

    def end_for(self, hosts: Iterable[str], now: float) -> float:
        """Return the time at which the pauses of all these hosts end.

        It is at most `now` if none is paused.
        """
        return max((self._ends.get(host, now) for host in hosts), default=now)
