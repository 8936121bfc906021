"""`Absences`: whether a job with temporary results waits for absent nodes. Pure.

If no node can recompute the results, as when the last one of the job's release is being upgraded,
giving up their holder would end their URLs for good. A node that is stopped says that it has left,
whether or not it will return, so only time tells.
"""

from __future__ import annotations

import math
from collections.abc import Collection

from peerdisco.coordination.state.config import CoordinationConfig
from peerdisco.coordination.state.state import JobState


class Absences:
    """Those of the holders of one job, as one coordinator has seen them."""

    def __init__(self, draft: JobState, config: CoordinationConfig) -> None:
        self._draft, self._config = draft, config
        self._since: dict[str, float] = {}
        self._able_since = -math.inf

    def any_awaited(self, present: Collection[str], able: Collection[str], now: float) -> bool:
        """Whether holders are absent, and none is lost yet. `able` nodes can run the job."""
        draft, config = self._draft, self._config
        if not (draft.keeps_results and draft.complete):
            self._since, self._able_since = {}, -math.inf
            return False
        absent = (node for node in draft.holders() if node not in present)
        self._since = {node: self._since.get(node, now) for node in absent}
        # A node that returns upgraded seems able for a moment, until its release is known.
        self._able_since = min(self._able_since, now) if able else math.inf
        if not self._since or now >= self._able_since + config.unseen_grace_s:
            return False
        return now < min(self._since.values()) + config.holder_missing_s
