"""`Retention`: drops the expired earlier versions of tags.

It also finds the blobs that the remaining versions need.

Versions are dropped when they are too old or exceed the space budget. Dropping a version is a
change of the tag's register. Garbage collection stops marking the version's blobs only after it has
read the register again, and found the version gone.
"""

import logging
from collections.abc import Awaitable, Callable, Sequence

import msgspec

from peerdisco_common.codec import encode
from peerdisco_dht.blobs.replica_sets import replicas_of
from peerdisco_dht.capacity.usage import Usage
from peerdisco_dht.context import StorageContext
from peerdisco_dht.pacing import in_steps
from peerdisco_dht.registers.messages import Operation
from peerdisco_dht.registers.router import Router
from peerdisco_dht.tags.head import open_content, segments
from peerdisco_dht.tags.messages import KeptVersion, TagHead, VersionLog
from peerdisco_dht.tags.tags import Tags
from peerdisco_dht.versions.pages import Pages
from peerdisco_dht.versions.rules import Expire, Release

logger = logging.getLogger(__name__)


class KeptBlobs(msgspec.Struct):
    """The blobs that garbage collection must keep for the earlier versions of a tag.

    Attributes:
        blobs: The IDs of all these blobs.
        vital: The IDs that need at least the default number of copies, whatever the tag requests.
        replaced_at: The wall time of the latest change that removed one of these blobs, or 0.
    """

    blobs: list[str] = msgspec.field(default_factory=list)
    vital: list[str] = msgspec.field(default_factory=list)
    replaced_at: float = 0.0


class Retention:
    """Drops old versions of tags during garbage collection, and lists the blobs still needed.

    Args:
        is_low: Returns True if any node is low on disk space, which reduces the space budget.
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
        """Drop a tag's versions that are too old or too large, and return the updated tag."""
        if head.log is not None:
            before = await self._find_expiry_limit(head.log)
            if before:
                head = await self._submit(register, Expire(before, generation)) or head
        if head.log is not None:
            before = await self._find_budget_limit(head, generation)
            if before:
                logger.info(f"event=versions_over_budget register={register} {before=}")
                head = await self._submit(register, Release(before)) or head
        return head

    async def kept_blobs(self, head: TagHead) -> KeptBlobs:
        """Return the extra blobs that must be kept for a tag's earlier versions."""
        if head.log is None:
            return KeptBlobs()
        pages = [page.blob for page in head.log.pages]
        found = KeptBlobs(blobs=list(pages), vital=list(pages))
        replicas = replicas_of(head.attributes)
        wanted = replicas
        async for kept in in_steps(await self._pages.versions(head.log)):
            if kept.deleted is not None:
                wanted = replicas_of(kept.deleted.attributes)
            removed = _make_removed_head(kept)
            blobs = await self._tags.list_blob_ids(removed)
            found.blobs += blobs
            if blobs:
                found.replaced_at = max(found.replaced_at, kept.until)
            # A new tag that asks for one copy must not take copies from its predecessor.
            found.vital += segments(removed) if wanted == replicas else blobs
        return found

    async def _submit(self, register: str, action: Expire | Release) -> TagHead | None:
        await self._router.submit(register, Operation(encode(action)))
        return open_content(register, await self._router.read(register))

    async def _find_expiry_limit(self, log: VersionLog) -> int:
        """Find the boundary between a tag's expired versions and its retained versions.

        All versions with lower numbers than the result have expired. The result is 0 if none has.
        """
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

    async def _find_budget_limit(self, head: TagHead, generation: int) -> int:
        """Find the oldest version that a tag can keep within its space budget.

        All versions with lower numbers must be dropped.

        Returns 0 if all of the tag's earlier versions fit.
        """
        versions = await self._pages.versions(head.log)
        replaced = [
            kept for kept in versions if kept.deleted is None and _make_removed_head(kept).items
        ]
        if not replaced:
            return 0
        current = await self._tags.list_blob_ids(head)
        # A blob is charged to the newest version that needs it. Blobs of the current version and of
        # deleted tags stay in any case, and are charged to nobody, which is written as 0.
        charged_to = dict.fromkeys(current, 0)
        for kept in versions:
            if kept.deleted is not None:
                charged_to |= dict.fromkeys(
                    await self._tags.list_blob_ids(_make_removed_head(kept)), 0
                )
        for kept in replaced:
            async for blob in in_steps(await self._tags.list_blob_ids(_make_removed_head(kept))):
                charged_to.setdefault(blob, kept.event.version)
        sizes = await self._usage.sizes(list(charged_to))
        costs = {kept.event.version: 0 for kept in replaced}
        async for blob, version in in_steps(charged_to.items()):
            if version:
                costs[version] += sizes.get(blob, 0)
        current_bytes = sum(sizes.get(blob, 0) for blob in dict.fromkeys(current))
        left = await self._compute_budget(max(current_bytes, *costs.values()), generation)
        for version, cost in costs.items():
            left -= cost
            if left < 0:
                return version + 1
        return 0

    async def _compute_budget(self, tag_bytes: int, generation: int) -> float:
        """Return the space budget in bytes for a tag's earlier versions.

        `tag_bytes` is the size of the tag's current version.
        """
        config = self._context.config
        if self._was_low[0] != generation:
            self._was_low = generation, await self._is_low()
        allowance = 0 if self._was_low[1] else config.versions_bytes
        return max(allowance, config.versions_factor * tag_bytes)


def _make_removed_head(kept: KeptVersion) -> TagHead:
    """Wrap the entries that a change has removed from a tag in a temporary `TagHead`.

    The change is the one that replaced the version `kept`.
    """
    return TagHead(kept.delta.items if kept.delta is not None else ())
