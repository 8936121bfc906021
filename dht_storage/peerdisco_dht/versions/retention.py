"""Tells the garbage collection which blobs the earlier versions of a tag need.

Versions are released here too, by age and by the space budget. A release is a change of the tag's
register, and blobs go unmarked only after the register was read without their version.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field

from peerdisco_common.codec import encode
from peerdisco_dht.blobs.replica_sets import replicas_of
from peerdisco_dht.capacity.usage import TAGS_AT_A_TIME, Usage
from peerdisco_dht.context import StorageContext
from peerdisco_dht.errors import StorageError, Unavailable
from peerdisco_dht.fanout import ask_all
from peerdisco_dht.pacing import in_steps
from peerdisco_dht.registers.messages import Operation
from peerdisco_dht.registers.router import Router
from peerdisco_dht.tags.head import KeptVersion, TagHead, VersionLog, open_content, segments
from peerdisco_dht.tags.tags import PREFIX, Tags
from peerdisco_dht.versions.pages import Pages
from peerdisco_dht.versions.rules import Expire, Release

logger = logging.getLogger(__name__)


@dataclass(slots=True)
class KeptBlobs:
    """The blobs that a log needs.

    Attributes:
        vital: Those of `blobs` that get at least the layout's number of copies.
    """

    blobs: list[str] = field(default_factory=list)
    vital: list[str] = field(default_factory=list)


class Retention:
    """Releases versions, and finds the blobs of the others. Methods raise StorageError.

    Args:
        is_low: Whether any node is low on space.
    """

    def __init__(
        self,
        context: StorageContext,
        router: Router,
        tags: Tags,
        pages: Pages,
        usage: Usage,
        is_low: Callable[[], Awaitable[bool]],
    ) -> None:
        self._context = context
        self._router = router
        self._tags = tags
        self._pages = pages
        self._usage = usage
        self._is_low = is_low
        self._was_low = (0, False)
        """The last generation that asked whether a node is low on space, and the answer."""

    async def release(self, register: str, head: TagHead, generation: int) -> TagHead:
        """Release the versions that are too old or too large, and return the resulting head."""
        if head.log is not None and (before := await self._expired_before(head.log)):
            head = await self._submit(register, Expire(before, generation)) or head
        if head.log is not None and (before := await self._over_budget_before(head, generation)):
            logger.info(f"event=versions_over_budget register={register} {before=}")
            head = await self._submit(register, Release(before)) or head
        return head

    async def kept_blobs(self, head: TagHead) -> KeptBlobs:
        """Return the blobs that the earlier versions of a tag need besides its current ones."""
        if head.log is None:
            return KeptBlobs()
        pages = [page.blob for page in head.log.pages]
        found = KeptBlobs(list(pages), list(pages))
        replicas = wanted = replicas_of(head.attributes)
        async for kept in in_steps(await self._pages.versions(head.log)):
            if kept.deleted is not None:
                wanted = replicas_of(kept.deleted.attributes)
            removed = _removed(kept)
            blobs = await self._tags.named(removed)
            found.blobs += blobs
            # A new tag that asks for one copy must not take copies from its predecessor.
            found.vital += segments(removed) if wanted == replicas else blobs
        return found

    async def objection(self) -> str:
        """Return why a release that knows no versions must not collect garbage; empty if it may."""
        try:
            name = await self._find_kept(deleted=False) or await self._find_kept(deleted=True)
        except StorageError as error:
            return f"cannot tell whether tags keep earlier versions: {error}"
        if not name:
            return ""
        return (
            f"tag {name} keeps earlier versions, which a release before 0.6.0 would free; start "
            "the garbage collection on an upgraded node"
        )

    async def _find_kept(self, *, deleted: bool) -> str:
        """Return the name of a tag whose earlier versions may need blobs of their own."""
        after: str | None = ""
        while after is not None:
            page = await self._tags.list(after=after, deleted=deleted)
            if page.missing:
                raise Unavailable(f"partition {page.missing[0]} does not respond")
            names = [name for name in page.names if not self._context.is_internal_tag(name)]
            for start in range(0, len(names), TAGS_AT_A_TIME):
                answers = await ask_all(names[start : start + TAGS_AT_A_TIME], self._needs_blobs)
                for name, answer in answers.items():
                    if isinstance(answer, Exception):
                        raise Unavailable(str(answer))
                    if answer:
                        return name
            after = page.next
        return ""

    async def _needs_blobs(self, name: str) -> bool:
        try:
            head = open_content(name, await self._router.read(PREFIX + name))
            return head is not None and bool((await self.kept_blobs(head)).blobs)
        except StorageError as error:
            raise ConnectionError(f"tag {name}: {error}") from error

    async def _submit(self, register: str, action: Expire | Release) -> TagHead | None:
        await self._router.submit(register, Operation(encode(action)))
        return open_content(register, await self._router.read(register))

    async def _expired_before(self, log: VersionLog) -> int:
        """Return the number below which all versions have expired; 0 if the oldest has not."""
        cutoff = self._context.wall_time() - self._context.config.quarantine_s
        before = 0
        versions: Sequence[KeptVersion] = log.recent
        for page in reversed(log.pages):
            if page.until > cutoff:
                versions = await self._pages.read(log, page)
                break
            before = page.newest + 1
        for kept in reversed(versions):
            if kept.until > cutoff:
                break
            before = kept.event.version + 1
        return before

    async def _over_budget_before(self, head: TagHead, generation: int) -> int:
        """Return the number below which replaced versions exceed the budget; 0 if all fit."""
        versions = await self._pages.versions(head.log)
        replaced = [kept for kept in versions if kept.deleted is None and _removed(kept).items]
        if not replaced:
            return 0
        current = await self._tags.named(head)
        # A blob is charged to the newest version that needs it, unless it stays in any case.
        charged_to = dict.fromkeys(current, 0)
        for kept in versions:
            if kept.deleted is not None:
                charged_to |= dict.fromkeys(await self._tags.named(_removed(kept)), 0)
        for kept in replaced:
            async for blob in in_steps(await self._tags.named(_removed(kept))):
                charged_to.setdefault(blob, kept.event.version)
        sizes = await self._usage.sizes(list(charged_to))
        costs = {kept.event.version: 0 for kept in replaced}
        async for blob, version in in_steps(charged_to.items()):
            if version:
                costs[version] += sizes.get(blob, 0)
        current_bytes = sum(sizes.get(blob, 0) for blob in dict.fromkeys(current))
        left = await self._budget(max(current_bytes, *costs.values()), generation)
        for version, cost in costs.items():
            left -= cost
            if left < 0:
                return version + 1
        return 0

    async def _budget(self, tag_bytes: int, generation: int) -> float:
        """Return how many bytes the replaced versions of a tag of this size may use."""
        config = self._context.config
        if self._was_low[0] != generation:
            self._was_low = generation, await self._is_low()
        allowance = 0 if self._was_low[1] else config.versions_bytes
        return max(allowance, config.versions_factor * tag_bytes)


def _removed(kept: KeptVersion) -> TagHead:
    """Return a head with the items that a version has besides those of the next version."""
    return TagHead(kept.delta.items if kept.delta is not None else ())
