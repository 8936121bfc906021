"""Caches the names of archived jobs, for listings that are refreshed periodically.

Listing 10,000 names takes a tenth of a second. Every listing asks the nodes for their running jobs
anyway, so each node also reports the jobs that it has recently archived or purged. `KnownNames`
applies these changes to its cache, and requires a full listing whenever it may have missed one.
"""

import bisect
from collections import deque
from collections.abc import Sequence

from peerdisco.node.coordination.catalog.archive import newest_first
from peerdisco.node.coordination.state.status_messages import JobChange, JobSummaries

RECENT_S = 10.0
"""How long a node keeps reporting a change."""
RECENT_MAX = 500
UNFOLLOWED_S = 5.0
"""How long the cache stays valid without updates, or when some nodes report no changes."""
FOLLOWED_S = 120.0
"""The maximum time between full listings, because a node may die before it reports a change."""


class RecentChanges:
    """The jobs that this node has recently archived or purged.

    The `now` argument of each method is a time on the monotonic clock.
    """

    def __init__(self) -> None:
        self._changes: deque[tuple[float, JobChange]] = deque(maxlen=RECENT_MAX)

    def add(self, job: str, now: float, *, is_purged: bool = False) -> None:
        self._changes.append((now, JobChange(job, is_purged)))

    def report(self, now: float) -> tuple[JobChange, ...] | None:
        """Return the jobs that were recently archived or purged.

        Returns None if there were so many that the list may be incomplete.
        """
        while self._changes and self._changes[0][0] < now - RECENT_S:
            self._changes.popleft()
        if len(self._changes) == RECENT_MAX:
            return None
        return tuple(change for _, change in self._changes)


class KnownNames:
    """A cache of all job names in the archive.

    Attributes:
        ordered: The names, newest first.
        members: The same names, for membership tests.
        is_whole: Whether the last full listing was complete.
    """

    def __init__(self) -> None:
        self.ordered: list[str] = []
        self.members: dict[str, None] = {}
        self.is_whole = False
        self._live: list[str] = []
        self._purged: dict[str, float] = {}
        self._seen_at = self._until = float("-inf")

    def reset(self, ordered: list[str], live: Sequence[str], now: float, *, is_whole: bool) -> None:
        """Replace the cache with a full listing that began at `now`."""
        self.ordered = ordered
        self.members = dict.fromkeys(ordered)
        self._live = list(live)
        self.is_whole = is_whole
        self._seen_at = now
        self._until = now + (FOLLOWED_S if is_whole else UNFOLLOWED_S)

    def follow(self, responses: Sequence[JobSummaries], now: float) -> bool:
        """Update the cached names with the archived and purged jobs that nodes report.

        Returns False if a full listing is needed.
        """
        if now > min(self._until, self._seen_at + UNFOLLOWED_S):
            return False
        self._seen_at = now
        if any(response.changes is None for response in responses):
            self._until = min(self._until, now + UNFOLLOWED_S)
        changes = [change for response in responses for change in response.changes or ()]
        # Remember purges for a while. Another node may still report that it archived the job, which
        # must not bring the name back.
        self._purged = {job: at for job, at in self._purged.items() if at > now - 2 * RECENT_S}
        self._purged |= {change.job: now for change in changes if change.is_purged}
        for job in (change.job for change in changes):
            if job in self._purged and job in self.members:
                del self.members[job], self.ordered[self.place_after(job) - 1]
            elif job not in self._purged and job not in self.members:
                self.members[job] = None
                self.ordered.insert(self.place_after(job), job)
        live = {job.name: None for response in responses for job in response.jobs}
        no_longer_live = (job for job in self._live if job not in live)
        if any(job not in self.members and job not in self._purged for job in no_longer_live):
            # A running job has vanished without a report, so a change was missed.
            self._until = float("-inf")
        self._live = list(live)
        return now <= self._until

    def place_after(self, job: str) -> int:
        """Return the index in `ordered` of the first name that sorts after `job`."""
        return bisect.bisect_right(self.ordered, newest_first(job), key=newest_first)
