"""Quotas: how many bytes and tags an owner, or all tags of a prefix, may have.

All quotas are in one register, which nodes read again every few seconds. Usage is counted by
reading the tags (see `usage.py`), at most once a minute and only while there are writes under a
quota. Between two counts a node adds what it admitted itself, but does not know what others did: a
quota may be exceeded by what the other nodes admit within about a minute. Stored blobs are admitted
when a tag is to name them, unless they were counted or admitted before. Deleting helps after the
next count. While usage cannot be counted, nothing is refused, and the next attempt is delayed; if
the cause is unreachable tags, the last count remains valid.
"""

from __future__ import annotations

import asyncio
import enum
import logging
from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import islice

from peerdisco_common.codec import BadMessage, Message, decode, encode
from peerdisco_dht.blobs.identity import digest_of
from peerdisco_dht.capacity.usage import Usage, UsageQuery, Used
from peerdisco_dht.context import Background
from peerdisco_dht.errors import Limit, OverQuota, StorageError, Unavailable
from peerdisco_dht.pacing import in_steps
from peerdisco_dht.registers.registers import Registers
from peerdisco_dht.tags.head import check_name

logger = logging.getLogger(__name__)

REGISTER = "ddfs/quotas"
QUOTAS_MAX = 500
TABLE_AGE_S = 5.0
"""A changed quota is in effect everywhere after this time."""
COUNT_AGE_S = 60.0
COUNT_SHARE = 10
"""A count is valid for at least this multiple of its duration."""
FIRST_READ_S = 2.0
"""How long a write waits for the first read of the quotas."""
FIRST_COUNT_S = 10.0
"""How long writes wait for the first count, from its start."""
TRIES_MAX = 8


class QuotaKind(enum.StrEnum):
    """How a quota selects its tags."""

    OWNER = "owner"
    PREFIX = "prefix"


class Quota(Message, frozen=True, array_like=True):
    """A limit on the bytes and tags of an owner or a prefix.

    Attributes:
        name: The owner, or the prefix of tag names.
        bytes_max: Bytes, each blob once, without copies; None for no limit.
        tags_max: The largest number of tags; None for no limit.
    """

    kind: QuotaKind
    name: str
    bytes_max: int | None = None
    tags_max: int | None = None

    @property
    def query(self) -> UsageQuery:
        if self.kind is QuotaKind.OWNER:
            return UsageQuery(owner=self.name)
        return UsageQuery(self.name)

    def refusal(self, used_bytes: int, used_tags: int, size: int, tags: int) -> str:
        """Why `size` more bytes and `tags` more tags exceed the quota; empty if they do not."""
        whose = f"quota of {self.kind} {self.name!r} exceeded"
        if self.bytes_max is not None and used_bytes + size > self.bytes_max:
            return f"{whose}: {used_bytes} of {self.bytes_max} bytes used, {size} more requested"
        if self.tags_max is not None and tags and used_tags + tags > self.tags_max:
            return f"{whose}: {used_tags} of {self.tags_max} tags used, {tags} more requested"
        return ""


class QuotaTable(Message, frozen=True, array_like=True):
    """All quotas, in order of kind and name."""

    items: tuple[Quota, ...] = ()


@dataclass(slots=True)
class _Count:
    """What was counted, and what this node admitted since the count began."""

    used: Used
    bytes_since: int = 0
    tags_since: int = 0
    blobs_since: dict[str, None] = field(default_factory=dict)

    def has(self, blob: str) -> bool:
        return blob in self.blobs_since or digest_of(blob) in self.used.ids


@dataclass(slots=True)
class _Counts:
    """The newest count of all quotas."""

    at: float
    took_s: float
    of: dict[tuple[QuotaKind, str], _Count] = field(default_factory=dict)


class Quotas:
    """The quotas of the cluster, from any node."""

    def __init__(self, registers: Registers, usage: Usage, background: Background) -> None:
        self._registers = registers
        self._usage = usage
        self._background = background
        self._table = QuotaTable()
        self._read_at: float | None = None
        self._counts: _Counts | None = None
        self._counting: asyncio.Task[None] | None = None
        self._waited_for_until = 0.0
        self._uncountable_until = 0.0

    async def all(self) -> Sequence[Quota]:
        return (await self._read())[1].items

    async def set(self, quota: Quota) -> None:
        """Set a quota, replacing one of the same kind and name.

        Raises Limit, and BadName for a prefix that no tag can have.
        """
        if quota.kind is QuotaKind.PREFIX and quota.name:
            check_name(quota.name)
        await self._change(quota.kind, quota.name, quota)

    async def remove(self, kind: QuotaKind, name: str) -> None:
        await self._change(kind, name, None)

    async def usage(self) -> list[tuple[Quota, Used]]:
        """All quotas with their usage, counted now."""
        quotas = await self.all()
        if not quotas:
            return []
        used = await self._usage.count([quota.query for quota in quotas])
        return list(zip(quotas, used, strict=True))

    async def covering(self, tag: str, owner: str) -> list[Quota]:
        """The quotas that apply to a tag of an owner, as of a moment ago.

        Only the first caller waits for the quotas to be read, and only briefly.
        """
        now = asyncio.get_running_loop().time()
        if self._read_at is None or now - self._read_at >= TABLE_AGE_S:
            is_first, self._read_at = self._read_at is None, now
            refreshing = self._background.start(self._refresh())
            if is_first:
                await asyncio.wait([refreshing], timeout=FIRST_READ_S)
        return [quota for quota in self._table.items if quota.query.covers(tag, owner)]

    async def admit(
        self, quotas: Sequence[Quota], *, size: int = 0, tags: int = 0, named: Sequence[str] = ()
    ) -> None:
        """Admit additional bytes and tags under quotas, or raise OverQuota.

        `named` are blobs that a tag is to name; their sizes are added unless they were counted or
        admitted before.
        """
        if not quotas:
            return
        await self._count_if_due(quotas)
        sizes = await self._sizes_of_new(quotas, named)
        more = [
            (quota, count, size + sum(sizes[blob] for blob in sizes if not count.has(blob)))
            for quota, count in self._counted(quotas)
        ]
        for quota, count, new_bytes in more:
            used_bytes = count.used.bytes + count.bytes_since
            used_tags = count.used.tags + count.tags_since
            if refusal := quota.refusal(used_bytes, used_tags, new_bytes, tags):
                raise OverQuota(refusal)
        for _, count, new_bytes in more:
            count.bytes_since += new_bytes
            count.tags_since += tags
            count.blobs_since |= dict.fromkeys(sizes)

    def note_put(self, quotas: Sequence[Quota], blob: str) -> None:
        """Record a stored blob whose size was admitted already, so that tagging it adds nothing."""
        for _, count in self._counted(quotas):
            count.blobs_since[blob] = None

    async def _sizes_of_new(self, quotas: Sequence[Quota], named: Sequence[str]) -> dict[str, int]:
        """Fetch the sizes of the named blobs that some quota has not counted yet."""
        counts = [count for quota, count in self._counted(quotas) if quota.bytes_max is not None]
        new: dict[str, None] = {}
        async for blob in in_steps(named if counts else ()):
            if not all(count.has(blob) for count in counts):
                new[blob] = None
        return await self._usage.sizes(list(new)) if new else {}

    def _counted(self, quotas: Sequence[Quota]) -> list[tuple[Quota, _Count]]:
        counts = self._counts.of if self._counts is not None else {}
        return [(quota, counts[key]) for quota in quotas if (key := _key(quota)) in counts]

    async def _count_if_due(self, quotas: Sequence[Quota]) -> None:
        """Start counting usage if that is due; wait only if a quota was never counted."""
        now, counts = asyncio.get_running_loop().time(), self._counts
        lacks = counts is None or any(_key(quota) not in counts.of for quota in quotas)
        due = counts is None or now - counts.at >= _valid_for_s(counts.took_s)
        idle = self._counting is None or self._counting.done()
        if (lacks or due) and idle and now >= self._uncountable_until:
            self._counting = self._background.start(self._count(self._table.items))
            self._waited_for_until = now + FIRST_COUNT_S
        if lacks and self._counting is not None and now < self._waited_for_until:
            await asyncio.wait([self._counting], timeout=self._waited_for_until - now)

    async def _count(self, quotas: Sequence[Quota]) -> None:
        loop = asyncio.get_running_loop()
        began = loop.time()
        before = self._counts.of if self._counts is not None else {}
        admitted = {
            key: (each.bytes_since, each.tags_since, len(each.blobs_since))
            for key, each in before.items()
        }
        try:
            used = await self._usage.count([quota.query for quota in quotas])
        except StorageError as error:
            logger.warning(f"event=quotas_not_counted error={error}")
            self._uncountable_until = loop.time() + _valid_for_s(loop.time() - began)
            if not isinstance(error, Unavailable):
                # Drop the old counts: they only grow, and counting may never succeed again.
                self._counts = None
            return
        counts = _Counts(loop.time(), loop.time() - began)
        for quota, one in zip(quotas, used, strict=True):
            key = _key(quota)
            count = counts.of[key] = _Count(one)
            if key in before:
                # The new count may lack what was admitted while it ran.
                count.bytes_since = before[key].bytes_since - admitted[key][0]
                count.tags_since = before[key].tags_since - admitted[key][1]
                count.blobs_since = dict.fromkeys(
                    islice(before[key].blobs_since, admitted[key][2], None)
                )
        self._counts = counts

    async def _refresh(self) -> None:
        try:
            _, self._table = await self._read()
        except StorageError as error:
            logger.warning(f"event=quotas_unknown error={error}")

    async def _read(self) -> tuple[int, QuotaTable]:
        found = await self._registers.read(REGISTER)
        if found is None:
            return 0, QuotaTable()
        try:
            return found.version, decode(found.value, QuotaTable)
        except BadMessage as error:
            raise Unavailable(f"cannot read the quotas: {error}") from error

    async def _change(self, kind: QuotaKind, name: str, quota: Quota | None) -> None:
        for _ in range(TRIES_MAX):
            version, table = await self._read()
            items = [each for each in table.items if _key(each) != (kind, name)]
            items += [quota] if quota is not None else []
            if len(items) > QUOTAS_MAX:
                raise Limit(f"too many quotas: a cluster can have at most {QUOTAS_MAX}")
            changed = QuotaTable(tuple(sorted(items, key=_key)))
            if await self._registers.compare_and_set(REGISTER, version, encode(changed)):
                self._read_at = None
                return
        raise Unavailable("too many concurrent changes of the quotas; retry")


def _valid_for_s(took_s: float) -> float:
    """How long the next count is delayed after one of this duration, even a failed one."""
    return max(COUNT_AGE_S, COUNT_SHARE * took_s)


def _key(quota: Quota) -> tuple[QuotaKind, str]:
    return quota.kind, quota.name
