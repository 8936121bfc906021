"""`Quotas`: limits the bytes and tags of an owner, or of all tags with a prefix.

All quotas are stored in one register, which nodes reread every few seconds. Usage is counted by
reading the tags (see `usage.py`), at most once a minute, and only while writes under a quota occur.

Quotas are therefore approximate. Between two counts, a node adds the writes that it has admitted
itself, but does not know about other nodes' writes. So a quota may be exceeded by about a minute's
worth of those, and a deletion frees space only after the next count.

If a count fails because tags are unreachable, the previous count stays in effect. After any other
failure, nothing is refused until a count succeeds.
"""

import asyncio
import enum
import logging
from collections.abc import Sequence
from itertools import islice

import msgspec

from peerdisco_common.background import loop_time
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
    """Whether a quota applies to the tags of an owner, or to the tags with a name prefix."""

    OWNER = "owner"
    PREFIX = "prefix"


class Quota(Message, frozen=True, array_like=True):
    """A limit on the total size and number of the tags that have one owner or name prefix.

    Attributes:
        name: The owner or the prefix, depending on `kind`.
        bytes_max: The maximum size, counting each blob once without replicas, or None for no limit.
        tags_max: The maximum number of tags, or None for no limit.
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

    def explain_refusal(self, used_bytes: int, used_tags: int, size: int, tags: int) -> str:
        """Return an error message if adding `size` bytes and `tags` tags exceeds this quota.

        Returns an empty string if the addition fits.
        """
        whose = f"quota of {self.kind} {self.name!r} exceeded"
        if self.bytes_max is not None and used_bytes + size > self.bytes_max:
            return f"{whose}: {used_bytes} of {self.bytes_max} bytes used, {size} more requested"
        if self.tags_max is not None and tags and used_tags + tags > self.tags_max:
            return f"{whose}: {used_tags} of {self.tags_max} tags used, {tags} more requested"
        return ""


class QuotaTable(Message, frozen=True, array_like=True):
    """The stored list of all quotas in the cluster, sorted by kind and name."""

    items: tuple[Quota, ...] = ()


class _Count(msgspec.Struct):
    """A quota's last counted usage, plus the writes that this node has admitted since then."""

    used: Used
    bytes_since: int = 0
    tags_since: int = 0
    blobs_since: dict[str, None] = msgspec.field(default_factory=dict)

    def has(self, blob: str) -> bool:
        return blob in self.blobs_since or digest_of(blob) in self.used.ids


class _Counts(msgspec.Struct):
    """The latest usage counts of all quotas, with the time and duration of the count."""

    at: float
    took_s: float
    of: dict[tuple[QuotaKind, str], _Count] = msgspec.field(default_factory=dict)


class Quotas:
    """Manages the cluster's storage quotas, and checks writes against them."""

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
        """Store a quota. A limit of None keeps that limit of an existing quota.

        Raises Limit if there are too many quotas, and BadName for an invalid tag prefix.
        """
        if quota.kind is QuotaKind.PREFIX and quota.name:
            check_name(quota.name)
        await self._change(quota.kind, quota.name, quota)

    async def remove(self, kind: QuotaKind, name: str) -> None:
        await self._change(kind, name, None)

    async def usage(self) -> list[tuple[Quota, Used]]:
        """Count the current usage of every quota, and return (quota, usage) pairs."""
        quotas = await self.all()
        if not quotas:
            return []
        used = await self._usage.count([quota.query for quota in quotas])
        return list(zip(quotas, used, strict=True))

    async def find_applicable(self, tag: str, owner: str) -> list[Quota]:
        """Return the quotas that apply to `tag` when it belongs to `owner`.

        The result comes from a cache that is refreshed in the background, so it may be outdated.
        """
        now = loop_time()
        if self._read_at is None or now - self._read_at >= TABLE_AGE_S:
            is_first = self._read_at is None
            self._read_at = now
            refreshing = self._background.start(self._refresh())
            if is_first:
                await asyncio.wait([refreshing], timeout=FIRST_READ_S)
        return [quota for quota in self._table.items if quota.query.covers(tag, owner)]

    async def admit(
        self,
        quotas: Sequence[Quota],
        *,
        size: int = 0,
        tags: int = 0,
        named: Sequence[str] = (),
        is_trial: bool = False,
    ) -> None:
        """Check that a write fits within `quotas`, and add it to their usage.

        The write stores `size` bytes and creates `tags` new tags. Raises OverQuota if it does not
        fit. With `is_trial`, the write is only checked, and is not added to the usage.

        `named` lists existing blobs that the write adds to a tag. Their sizes count too, except
        against a quota whose usage already includes them.
        """
        if not quotas:
            return
        await self._count_if_due(quotas)
        sizes = await self._fetch_new_sizes(quotas, named)
        more = [
            (quota, count, size + sum(sizes[blob] for blob in sizes if not count.has(blob)))
            for quota, count in self._get_counts(quotas)
        ]
        for quota, count, new_bytes in more:
            used_bytes = count.used.bytes + count.bytes_since
            used_tags = count.used.tags + count.tags_since
            if refusal := quota.explain_refusal(used_bytes, used_tags, new_bytes, tags):
                raise OverQuota(refusal)
        for _, count, new_bytes in () if is_trial else more:
            count.bytes_since += new_bytes
            count.tags_since += tags
            count.blobs_since |= dict.fromkeys(sizes)

    def note_put(self, quotas: Sequence[Quota], blob: str) -> None:
        """Record that an uploaded blob was counted against `quotas`, so it is not counted twice."""
        for _, count in self._get_counts(quotas):
            count.blobs_since[blob] = None

    async def _fetch_new_sizes(
        self, quotas: Sequence[Quota], named: Sequence[str]
    ) -> dict[str, int]:
        """Fetch the sizes of the blobs in `named` that would add to the usage of a quota.

        A blob that all of the quotas have already counted is omitted.
        """
        counts = [count for quota, count in self._get_counts(quotas) if quota.bytes_max is not None]
        new: dict[str, None] = {}
        async for blob in in_steps(named if counts else ()):
            if not all(count.has(blob) for count in counts):
                new[blob] = None
        return await self._usage.sizes(list(new)) if new else {}

    def _get_counts(self, quotas: Sequence[Quota]) -> list[tuple[Quota, _Count]]:
        counts = self._counts.of if self._counts is not None else {}
        return [(quota, counts[key]) for quota in quotas if (key := _key(quota)) in counts]

    async def _count_if_due(self, quotas: Sequence[Quota]) -> None:
        """Start recounting the usage of quotas in the background, if the last count is old.

        This waits for the result only if some quota has never been counted.
        """
        now = loop_time()
        counts = self._counts
        is_uncounted = counts is None or any(_key(quota) not in counts.of for quota in quotas)
        due = counts is None or now - counts.at >= _valid_for_s(counts.took_s)
        idle = self._counting is None or self._counting.done()
        if (is_uncounted or due) and idle and now >= self._uncountable_until:
            self._counting = self._background.start(self._count(self._table.items))
            self._waited_for_until = now + FIRST_COUNT_S
        if is_uncounted and self._counting is not None and now < self._waited_for_until:
            await asyncio.wait([self._counting], timeout=self._waited_for_until - now)

    async def _count(self, quotas: Sequence[Quota]) -> None:
        began = loop_time()
        before = self._counts.of if self._counts is not None else {}
        admitted = {
            key: (count.bytes_since, count.tags_since, len(count.blobs_since))
            for key, count in before.items()
        }
        try:
            used = await self._usage.count([quota.query for quota in quotas])
        except StorageError as error:
            logger.warning(f"event=quotas_not_counted error={error}")
            self._uncountable_until = loop_time() + _valid_for_s(loop_time() - began)
            if not isinstance(error, Unavailable):
                # Drop the old counts: they only grow, and counting may never succeed again.
                self._counts = None
            return
        counts = _Counts(loop_time(), loop_time() - began)
        for quota, usage in zip(quotas, used, strict=True):
            key = _key(quota)
            count = _Count(usage)
            counts.of[key] = count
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
            items = [other for other in table.items if _key(other) != (kind, name)]
            old = next((other for other in table.items if _key(other) == (kind, name)), None)
            items += [] if quota is None else [_with_limits_of(old, quota)]
            if len(items) > QUOTAS_MAX:
                raise Limit(f"too many quotas: a cluster can have at most {QUOTAS_MAX}")
            changed = QuotaTable(tuple(sorted(items, key=_key)))
            if await self._registers.compare_and_set(REGISTER, version, encode(changed)):
                self._read_at = None
                return
        raise Unavailable("too many concurrent changes of the quotas; retry")


def _valid_for_s(took_s: float) -> float:
    """Return how many seconds a count of quota usage stays valid.

    A slow count is repeated less often. `took_s` is the duration of the count.
    """
    return max(COUNT_AGE_S, COUNT_SHARE * took_s)


def _with_limits_of(old: Quota | None, new: Quota) -> Quota:
    """Return a new quota, with the limits that it lacks taken from the old quota."""
    if old is None:
        return new
    return Quota(
        new.kind,
        new.name,
        old.bytes_max if new.bytes_max is None else new.bytes_max,
        old.tags_max if new.tags_max is None else new.tags_max,
    )


def _key(quota: Quota) -> tuple[QuotaKind, str]:
    return quota.kind, quota.name
