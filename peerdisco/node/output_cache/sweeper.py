"""Removes expired cache entries periodically, including those of jobs that never run again.

Only the node that starts garbage collections sweeps. It reads a tag only when an entry is due to
expire, or once a day, so most sweeps of an idle cluster just list the tags. It is harmless if two
nodes sweep at the same time.
"""

import asyncio
import logging
from collections.abc import Callable
from dataclasses import dataclass

from peerdisco.node.output_cache.entries import EntryTags
from peerdisco_dht import StorageError

logger = logging.getLogger(__name__)

UNREAD_S_MAX = 86400.0
"""A tag is read at least this often, since a job may have shortened how long its entries stay."""
REWRITES_PER_LIFE_MAX = 8
"""Limits how often a tag is rewritten within one lifetime of its entries. Without the limit, a tag
whose entries expire one by one would be rewritten in every sweep."""


@dataclass(frozen=True, slots=True)
class ReuseConfig:
    """Settings for the task outputs that are stored for reuse by later jobs.

    Attributes:
        sweep_interval_s: Interval of the checks for cached and kept outputs that have expired.
    """

    sweep_interval_s: float = 600.0

    def __post_init__(self) -> None:
        """Raises ValueError for an interval that would keep the node busy."""
        if self.sweep_interval_s <= 0:
            raise ValueError("invalid sweep_interval_s: it must be more than 0")


class Sweeper:
    """Periodically removes expired task outputs from the cluster's cache.

    It works only while the callback `is_first` returns True, so that only one node does this.
    """

    def __init__(
        self,
        entries: EntryTags,
        is_first: Callable[[], bool],
        wall_time: Callable[[], float],
        config: ReuseConfig,
    ) -> None:
        self._entries = entries
        self._is_first = is_first
        self._wall_time = wall_time
        self._config = config
        self._due: dict[str, float] = {}

    async def run(self) -> None:
        while True:
            await asyncio.sleep(self._config.sweep_interval_s)
            try:
                if self._is_first():
                    await self.sweep()
            except StorageError as error:
                logger.info("event=entries_not_listed error=%s", error)

    async def sweep(self) -> None:
        """Remove expired task outputs from each cache tag that is due for a check.

        Raises StorageError.
        """
        names, _ = await self._entries.names()
        self._due = {tag: self._due[tag] for tag in names if tag in self._due}
        for tag in names:
            now = self._wall_time()
            # Skip a tag that is not due yet. A due time more than UNREAD_S_MAX ahead means that the
            # clock has jumped back, so it is ignored.
            if now < self._due.get(tag, now) <= now + UNREAD_S_MAX:
                continue
            try:
                if found := await self._entries.expire(tag):
                    next_at, keep_s = found
                    next_at = max(next_at, now + keep_s / REWRITES_PER_LIFE_MAX)
                    self._due[tag] = min(next_at, now + UNREAD_S_MAX)
            except (StorageError, ValueError) as error:
                logger.info("event=entries_not_swept tag=%s error=%s", tag, error)
