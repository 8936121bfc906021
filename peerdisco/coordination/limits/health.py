"""`Health`: what all tasks together know about the servers that a function calls. Pure.

Tasks use it to pause the calls to one host, and to tell an outage from a few bad items
(`worker/calls/suspects.py`).
"""

from __future__ import annotations

from peerdisco.spec.call_limits import CallRequest
from peerdisco.spec.host_pauses import HostPauses

SUSPECTS_MAX = 1000


class Health:
    """The recent successes and failures of one function.

    Attributes:
        server_message: The words of the most recent refusal.
    """

    def __init__(self) -> None:
        self._success_began_at: float | None = None
        self._working_hosts: tuple[str, ...] = ()
        self._suspects: dict[tuple[int, int], str] = {}
        """The host of each suspect since the last success, by attempt and number."""
        self.host_pauses = HostPauses()
        self.server_message = ""

    def note(self, attempt: int, request: CallRequest, now: float, *, has_succeeded: bool) -> None:
        """Take a request, whose task `has_succeeded` with a call since its previous one."""
        if has_succeeded and request.success_age_s is not None:
            began_at = now - request.success_age_s
            if self._success_began_at is None or began_at > self._success_began_at:
                self._success_began_at = began_at
            self._suspects.clear()  # tasks report again those that they still hold
        hosts = dict.fromkeys((*self._working_hosts, *request.working_hosts))
        self._working_hosts = tuple(hosts)[:2]
        if len(self._suspects) < SUSPECTS_MAX:
            for number, host in request.suspects:
                self._suspects[attempt, number] = host
        self.host_pauses.add(request.host_pauses, now)
        self.server_message = request.server_message or self.server_message

    def success_age_s(self, now: float) -> float | None:
        return None if self._success_began_at is None else now - self._success_began_at

    def count_suspects(self) -> int:
        """All items of one host count as one, provided that another host has worked."""
        sources = {
            host if host and any(other != host for other in self._working_hosts) else item
            for item, host in self._suspects.items()
        }
        return len(sources)
