"""Tracks, across a whole job, the health of the servers that a function calls.

Pure: it does no I/O and reads no clock.

Tasks use it to pause calls to one host, and to distinguish an outage from a few bad items (see
`worker/calls/suspects.py`).
"""

from peerdisco.spec.calls.call_limits import CallRequest
from peerdisco.spec.calls.host_pauses import HostPauses

SUSPECTS_MAX = 1000


class Health:
    """Combines all tasks' reports about the recent successes and failures of one function.

    Attributes:
        server_message: The server's message in the most recent throttled response.
    """

    def __init__(self) -> None:
        self._success_began_at: float | None = None
        self._working_hosts: tuple[str, ...] = ()
        self._suspects: dict[tuple[int, int], str] = {}
        """The host of each item that failed since the last success, by attempt and item number."""
        self.host_pauses = HostPauses()
        self.server_message = ""

    def note(self, attempt: int, request: CallRequest, now: float, *, has_succeeded: bool) -> None:
        """Record the call successes and failures that a task has reported.

        `has_succeeded` is True if a call has succeeded since the task's previous report.
        """
        if has_succeeded and request.success_age_s is not None:
            began_at = now - request.success_age_s
            if self._success_began_at is None or began_at > self._success_began_at:
                self._success_began_at = began_at
            # Tasks will report again the suspects that they still hold.
            self._suspects.clear()
        hosts = dict.fromkeys((*self._working_hosts, *request.working_hosts))
        self._working_hosts = tuple(hosts)[:2]
        if len(self._suspects) < SUSPECTS_MAX:
            for number, host in request.suspects:
                self._suspects[attempt, number] = host
        self.host_pauses.add(request.host_pauses, now)
        self.server_message = request.server_message or self.server_message

    def success_age_s(self, now: float) -> float | None:
        """Return how long ago the latest successful call began, or None if none has succeeded."""
        return None if self._success_began_at is None else now - self._success_began_at

    def count_suspects(self) -> int:
        """Return how many items (calls of the function) have failed since the last success.

        If calls to one host fail while calls to another host succeed, the failing host counts as a
        single failure.
        """
        sources = {
            host if host and any(other != host for other in self._working_hosts) else item
            for item, host in self._suspects.items()
        }
        return len(sources)
