"""The names of archived jobs for lists that are refreshed periodically.

Listing 10,000 names takes a tenth of a second. But every list asks all nodes for their running
jobs anyway, so each also says which jobs it has just archived or purged. `KnownNames` follows
these changes for as long as it cannot have missed one.
"""

from __future__ import annotations

import bisect
from collections import deque
from collections.abc import Sequence

from peerdisco.node.coordination.catalog.archive import newest_first
from peerdisco.node.coordination.state.messages import JobChange, JobSummaries

RECENT_S = 10.0
"""How long a node reports a change."""
RECENT_MAX = 500
UNFOLLOWED_S = 5.0
"""After a longer pause between two lists, or with nodes that do not report changes, the names
are listed anew."""
FOLLOWED_S = 120.0
"""Names are listed anew at least this often: a node may die before it reports a change."""


class RecentChanges:
    """The jobs that this node has just archived or purged. Times are monotonic."""

    def __init__(self) -> None:
        self._changes: deque[tuple[float, JobChange]] = deque(maxlen=RECENT_MAX)

    def add(self, job: str, now: float, *, is_purged: bool = False) -> None:
        self._changes.append((now, JobChange(job, is_purged)))

    def report(self, now: float) -> tuple[JobChange, ...] | None:
        """Return the recent changes; None if there are too many to report."""
        while self._changes and self._changes[0][0] < now - RECENT_S:
            self._changes.popleft()
        if len(self._changes) == RECENT_MAX:
            return None
        return tuple(change for _, change in self._changes)


class KnownNames:
    """All names in the archive, as far as this node can tell without listing them.

    Attributes:
        ordered: The names, newest first.
        members: The names as a set.
        is_whole: Whether all nodes responded when the names were listed.
    """

    def __init__(self) -> None:
        self.ordered: list[str] = []
        self.members: dict[str, None] = {}
        self.is_whole = False
        self._live: list[str] = []
        self._purged: dict[str, float] = {}
        self._seen_at = self._until = float("-inf")

    def reset(self, ordered: list[str], live: Sequence[str], now: float, *, is_whole: bool) -> None:
        """Start over from a full listing that began at `now`."""
        self.ordered, self.members, self._live = ordered, dict.fromkeys(ordered), list(live)
        self.is_whole = is_whole
        self._seen_at, self._until = now, now + (FOLLOWED_S if is_whole else UNFOLLOWED_S)

    def follow(self, responses: Sequence[JobSummaries], now: float) -> bool:
        """Apply the changes that the nodes report; return whether the names are still usable."""
        if now > min(self._until, self._seen_at + UNFOLLOWED_S):
            return False
        self._seen_at = now
        if any(response.changes is None for response in responses):
            self._until = min(self._until, now + UNFOLLOWED_S)
        changes = [change for response in responses for change in response.changes or ()]
        self._purged = {job: at for job, at in self._purged.items() if at > now - 2 * RECENT_S}
        self._purged |= {change.job: now for change in changes if change.is_purged}
        for job in (change.job for change in changes):
            if job in self._purged and job in self.members:
                del self.members[job], self.ordered[self.place_after(job) - 1]
            elif job not in self._purged and job not in self.members:
                self.members[job] = None
                self.ordered.insert(self.place_after(job), job)
        live = {job.name: None for response in responses for job in response.jobs}
        if any(
            not (job in live or job in self.members or job in self._purged) for job in self._live
        ):
            self._until = float("-inf")  # a job has vanished without a report
        self._live = list(live)
        return now <= self._until

    def place_after(self, job: str) -> int:
        """The place in `ordered` of the first name that follows this one."""
        return bisect.bisect_right(self.ordered, newest_first(job), key=newest_first)
