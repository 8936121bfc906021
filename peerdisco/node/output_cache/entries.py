"""Stores the outputs of finished tasks as cache entries, in one DDFS tag per stage.

A tag references the blobs of its entries, so garbage collection keeps them. The tag also *owns*
those blobs. They therefore survive a purge of the job that wrote them, and removing an entry
deletes them at once unless they have another owner. Code that stores a blob for an entry must pass
the tag's name as the owner.

Writers only append to a tag (see `rows.py`). Expired entries are never returned, but they stay in
the tag until it is rewritten. The periodic sweep (`sweeper.py`) rewrites tags, and so does a reader
that finds a tag to consist mostly of obsolete rows.

Each node has one `EntryTags`, which coordination receives as `Ports.entries`.
"""

import math
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress

import msgspec
from msgspec.structs import replace

from peerdisco.messages import JobSpec
from peerdisco.node.output_cache.last_runs import note_run
from peerdisco.node.output_cache.names import (
    CUTS,
    PROTECTED_CACHE_TAG,
    RESUME_TAG,
    cache_tag,
    cuts_text,
    plain_name,
    resume_tag,
)
from peerdisco.node.output_cache.rows import EncodedEntry, Row, Table, characters, use_rows
from peerdisco.spec.messages.task_messages import StoredTask
from peerdisco_common.background import each
from peerdisco_common.urls import REUSE_TAG
from peerdisco_dht import (
    Caller,
    Conflict,
    Limit,
    NoSuchTag,
    OverQuota,
    Storage,
    StorageError,
    Tag,
    Unavailable,
)
from peerdisco_dht.pacing import in_steps
from peerdisco_dht.tags.tags import ids_in

ROWS_MAX = 250_000
"""A tag with this many rows takes no more entries."""
TAG_CHARACTERS_MAX = 256 << 20
"""The size limit of a tag. The size is estimated as the row count times the new row's size."""
ROW_CHARACTERS_MAX = 1 << 20
WASTE_CHARACTERS_MIN = 64 << 10
"""A reader rewrites a tag only if obsolete rows exceed both this size and half of the tag."""
REWRITES_MAX = 8
JOBS_MAX = 64
"""How many job names a tag remembers."""
NAMES_PER_PAGE = 1000
IDLE_S = 86400.0
"""An empty cache tag is kept at least this long, because a running task may still add to it."""
TOKEN_REGISTER = "reuse/token"  # noqa: S105 - a name
TOKEN_BYTES = 16

STAGE = "stage"  # the tag attribute that holds the stage's name
JOB = "job:"
"""A tag has an attribute with this prefix for each job that uses it. The attribute's value is the
number of seconds for which that job wants entries to be kept."""


class NotCached(StorageError):
    """Raised when the cache refuses to store a task's outputs.

    The message is meant for users, and is the same for all tasks of a stage.
    """


class Heading(msgspec.Struct, frozen=True):
    """The metadata of a tag of cached outputs, which can be read without loading the entries.

    Attributes:
        jobs: The names, without unique suffixes, of the jobs that use the cache. For a failed job's
            saved outputs, this is that job's full name.
        keep_s: How long entries stay after their last use. This is the longest time that any of the
            jobs requests.
    """

    tag: str
    owner: str
    stage: str
    jobs: tuple[str, ...]
    keep_s: float

    @classmethod
    def of(cls, tag: Tag) -> Heading:
        jobs = {name[len(JOB) :]: text for name, text in tag.attrs.items() if name.startswith(JOB)}
        keep_s = max(map(_parse_lifetime, jobs.values()), default=IDLE_S)
        return cls(tag.name, tag.owner, tag.attrs.get(STAGE, ""), tuple(jobs), keep_s)


class TagContents(msgspec.Struct, frozen=True):
    """A snapshot of a tag that stores cached task outputs.

    `live` lists the unexpired cache entries, newest first.
    """

    tag: Tag
    table: Table
    live: list[EncodedEntry]


class EntryTags:
    """Reads and writes the cached outputs of tasks. Its methods raise StorageError."""

    def __init__(
        self, storage: Storage, wall_time: Callable[[], float], entropy: Callable[[int], bytes]
    ) -> None:
        self._storage = storage
        self._tags = storage.tags
        self._wall_time = wall_time
        self._entropy = entropy
        self._token = ""

    # For jobs.

    async def open(self, spec: JobSpec, stage: int) -> str:
        """Create the tag for a stage's cached outputs, unless a quota forbids it.

        Call this before `add`. If the stage cannot reuse the outputs of the previous job with the
        same name, this returns a sentence that explains why. Otherwise it returns "".
        """
        assert spec.reuse is not None
        tag = cache_tag(spec, stage)
        found = await self._read_head(tag)
        with suppress(OverQuota, NoSuchTag):  # the tasks warn when they cannot cache
            if found is None:
                await self._storage.admit(tag, spec.owner)
                await self._tags.append(tag, [], caller=await self._make_caller(tag, spec.owner))
            await self._record_job(
                tag, found, spec, stage, plain_name(spec.name), spec.reuse.cache_s
            )
            if spec.reuse.resumes and not stage:
                caller = await self._make_caller(tag, spec.owner)
                with suppress(Limit):  # the cuts of hundreds of named inputs may be too long
                    await self._tags.set_attribute(tag, CUTS, cuts_text(spec), caller=caller)
        expires_at = 0.0
        if found and found.entries:
            expires_at = found.modified + Heading.of(found).keep_s
        is_empty = expires_at <= self._wall_time()
        return await note_run(self._storage.registers, spec, stage, is_empty=is_empty)

    async def read(self, tag: str) -> dict[bytes, StoredTask]:
        """Return the unexpired, undamaged cache entries in a tag, by cache key.

        The result is empty if the tag does not exist.
        """
        contents = await self.contents(tag)
        if contents is None:
            return {}
        found: dict[bytes, StoredTask] = {}
        needed = 0
        async for entry in in_steps(contents.live):
            stored = entry.decode()
            if stored is not None:
                found[entry.key] = stored
                needed += characters(entry.row)
        if contents.table.characters - needed > max(needed, WASTE_CHARACTERS_MIN):
            with suppress(StorageError):  # garbage collection deletes what was left out
                await self._rewrite(
                    contents, [entry for entry in contents.live if entry.key in found]
                )
        return found

    async def add(self, tag: str, entries: Sequence[StoredTask]) -> None:
        """Add finished tasks' outputs to the cache in `tag`. Call `open` first.

        Small results that exist only in the job's Raft log are stored as blobs. Raises NotCached if
        the tag is gone or full, or a quota is exceeded.
        """
        now = self._wall_time()
        new = [
            EncodedEntry.of(await self._store_logged_results(tag, task), now) for task in entries
        ]
        try:
            found, rows = await self._admit(tag, new)
        except NotCached:
            # The blobs were stored with the tag as their owner, but no entry will refer to them.
            await self._release(tag, ids_in(url for entry in new for url in entry.blobs))
            raise
        caller = await self._make_caller(tag, found.owner)
        if rows:
            await self._tags.append(tag, rows, owner=tag, missing_ok=True, caller=caller)
        if len(rows) < len(new):
            raise NotCached("the stage's cache is full, or the task has too many outputs")

    async def used(self, tag: str, keys: Iterable[bytes]) -> None:
        """Mark the cache entries with these keys as just used, which postpones their expiry."""
        rows = use_rows(keys, self._wall_time())
        found = await self._read_head(tag) if rows else None
        if found is not None:
            await self._tags.append(tag, rows, caller=await self._make_caller(tag, found.owner))

    async def keep(
        self,
        spec: JobSpec,
        stage: int,
        entries: Sequence[StoredTask],
        op_id: tuple[str, int] | None = None,
    ) -> None:
        """Save the finished tasks of a failed job's stage, so that the job can be resumed.

        Their outputs are kept for `spec.resumable_s` from now. The tag counts against quotas, but a
        quota never refuses it, because its bytes are already stored.
        """
        tag = resume_tag(spec.name, stage)
        now = self._wall_time()
        encoded = [EncodedEntry.of(task, now) async for task in in_steps(entries)]
        rows = await _select_fitting_rows(encoded, rows_before=0)
        if rows:
            await self._tags.replace(
                tag, rows, op_id=op_id, owner=tag, missing_ok=True, caller=Caller(name=spec.owner)
            )
            await self._record_job(tag, None, spec, stage, spec.name, spec.resumable_s)

    async def drop(self, tag: str, *, if_version: int | None = None) -> list[EncodedEntry]:
        """Delete a tag of cached outputs, and the blobs that nothing else needs.

        Returns the unexpired cache entries that the tag contained.
        """
        contents = None
        caller = await self._make_caller(tag)
        with suppress(Unavailable):  # a tag that has lost a segment must be removable too
            contents = await self.contents(tag)
            if contents is None:
                return []
        await self._tags.delete(tag, now=True, if_version=if_version, caller=caller)
        if contents is None:
            return []
        await self._release_rest(contents, [])
        return contents.live

    # For users and the sweep.

    async def names(self, prefix: str = REUSE_TAG) -> tuple[list[str], bool]:
        """Return the names of the tags that store cached outputs, and whether all were found."""
        names: list[str] = []
        after: str | None = ""
        is_whole = True
        while after is not None:
            page = await self._tags.list(prefix, after=after, limit=NAMES_PER_PAGE)
            names += page.names
            after = page.next
            is_whole = is_whole and not page.missing
        return names, is_whole

    async def heading(self, tag: str) -> Heading | None:
        """Return the metadata of a tag of cached outputs, or None if the tag does not exist.

        The cache entries themselves are not read.
        """
        found = await self._read_head(tag)
        return Heading.of(found) if found else None

    async def contents(self, tag: str) -> TagContents | None:
        """Read a tag with all its entries. Return None if it does not exist."""
        try:
            found = await self._tags.get(tag, caller=await self._make_caller(tag))
        except NoSuchTag:
            return None
        table = Table()
        async for row in in_steps(found.urls):
            table.add(row)
        since = self._wall_time() - Heading.of(found).keep_s
        return TagContents(
            found, table, [entry for entry in table.entries.values() if entry.at > since]
        )

    async def remove(self, tag: str, keys: Collection[bytes]) -> list[EncodedEntry]:
        """Delete and return the cache entries with these keys, and delete their unshared blobs."""
        for _ in range(REWRITES_MAX):
            contents = await self.contents(tag)
            removed = [entry for entry in contents.live if entry.key in keys] if contents else []
            if contents is None or not removed:
                return []
            kept = [entry for entry in contents.live if entry.key not in keys]
            with suppress(Conflict):
                await self._rewrite(contents, kept)
                await self._release_rest(contents, kept)
                return removed
        raise Unavailable("a running job keeps adding to this cache; retry when it has ended")

    async def expire(self, tag: str) -> tuple[float, float] | None:
        """Remove the expired and the replaced cache entries from a tag.

        If the tag itself has expired, the whole tag is deleted.

        Returns the time at which the next entry expires and the lifetime of entries in seconds, or
        None if the tag no longer exists. Raises Conflict if the tag is changed concurrently.
        """
        head = await self._read_head(tag)
        if head is None:
            return None
        now = self._wall_time()
        keep_s = Heading.of(head).keep_s
        # Every use modifies the tag, so this expiry holds even if the entries are unreadable.
        ends_at = head.modified + (keep_s if tag.startswith(RESUME_TAG) else max(keep_s, IDLE_S))
        if ends_at <= now:
            await self.drop(tag, if_version=head.version)
            return None
        contents = await self.contents(tag)
        if contents is None:
            return None
        if len(contents.live) < contents.table.written:
            await self._rewrite(contents, contents.live)
            await self._release_rest(contents, contents.live)
        return min((entry.at for entry in contents.live), default=now) + keep_s, keep_s

    async def _record_job(
        self, tag: str, found: Tag | None, spec: JobSpec, stage: int, job: str, keep_s: float
    ) -> None:
        """Record in a cache tag's attributes which job and stage use it, and for how long.

        The job's attribute is written even if it is unchanged, because any write marks the tag as
        recently used.
        """
        caller = await self._make_caller(tag, spec.owner)
        known = Heading.of(found) if found else None
        await self._tags.set_attribute(tag, JOB + job, repr(keep_s), caller=caller)
        if known is None or known.stage != spec.stages[stage].name:
            await self._tags.set_attribute(tag, STAGE, spec.stages[stage].name, caller=caller)
        others = [name for name in known.jobs if name != job] if known else []
        for name in others[: 1 - JOBS_MAX]:
            await self._tags.delete_attribute(tag, JOB + name, caller=caller)

    async def _store_logged_results(self, tag: str, stored: StoredTask) -> StoredTask:
        """Copy a task's small results from the job's Raft log to blobs, so they can be cached.

        A cache entry must outlive that log.
        """
        for data in stored.outcome.logged_results:
            await self._storage.blobs.put_bytes(data, owner=tag)
        return replace(stored, outcome=replace(stored.outcome, logged_results=()))

    async def _admit(self, tag: str, new: Sequence[EncodedEntry]) -> tuple[Tag, list[Row]]:
        """Check that a cache tag has room and quota for `new` entries. Raises NotCached if not.

        Returns the tag, and the encoded rows of the entries that fit.
        """
        found = await self._read_head(tag)
        if found is None:
            raise NotCached(
                "the stage's cache was dropped, or could not be created because a storage quota "
                "is used up"
            )
        rows = await _select_fitting_rows(new, found.entries)
        try:
            await self._storage.admit(tag, found.owner, rows)
        except OverQuota as error:
            quota = str(error).rpartition(":")[0]  # drop the figures, which differ for each task
            raise NotCached(f"{quota}; see `peerdisco ddfs quota show`") from None
        return found, rows

    async def _rewrite(self, contents: TagContents, kept: Sequence[EncodedEntry]) -> None:
        name = contents.tag.name
        rows = [entry.row async for entry in in_steps(kept)]
        await self._tags.rewrite(
            name, rows, contents.tag.version, caller=await self._make_caller(name)
        )

    async def _release_rest(self, contents: TagContents, kept: Sequence[EncodedEntry]) -> None:
        """Release the blobs of a cache tag that none of the `kept` entries needs.

        A released blob is deleted, unless it has another owner.
        """
        blobs: dict[str, None] = {}
        async for row in in_steps(contents.tag.urls):
            blobs |= dict.fromkeys(ids_in(row))
        async for entry in in_steps(kept):
            for blob in ids_in(entry.blobs):
                blobs.pop(blob, None)
        await self._release(contents.tag.name, list(blobs))

    async def _release(self, tag: str, blobs: Sequence[str]) -> None:
        """Give up a cache tag's ownership of `blobs`.

        Blobs that have no other owner are deleted.

        If a cache entry that needs a deleted blob is added concurrently, it becomes a cache miss.
        """
        with suppress(StorageError):  # garbage collection deletes the rest
            await each(blobs, lambda blob: self._storage.blobs.delete(blob, owner=tag))

    async def _read_head(self, tag: str) -> Tag | None:
        try:
            return await self._tags.get(tag, brief=True, caller=await self._make_caller(tag))
        except NoSuchTag:
            return None

    async def _make_caller(self, tag: str, owner: str = "") -> Caller:
        """Return the credentials with which this node accesses a tag of cached outputs.

        For a protected tag, they include a token that clients cannot read.
        """
        if not tag.startswith(PROTECTED_CACHE_TAG):
            return Caller(name=owner)
        if not self._token:
            new = self._entropy(TOKEN_BYTES)
            self._token = (await self._storage.registers.create(TOKEN_REGISTER, new)).hex()
        return Caller(self._token, owner)


async def _select_fitting_rows(entries: Sequence[EncodedEntry], rows_before: int) -> list[Row]:
    """Encode as many cache entries as fit into a tag that already has `rows_before` rows."""
    rows: list[Row] = []
    async for entry in in_steps(entries):
        row = entry.row
        count = rows_before + len(rows) + 1
        size = characters(row)
        if count <= ROWS_MAX and size <= ROW_CHARACTERS_MAX and count * size <= TAG_CHARACTERS_MAX:
            rows.append(row)
    return rows


def _parse_lifetime(text: str) -> float:
    """Parse how many seconds a job wants its outputs cached, or return the default if invalid."""
    with suppress(ValueError):
        seconds = float(text)
        if not math.isnan(seconds):
            return seconds
    return IDLE_S
