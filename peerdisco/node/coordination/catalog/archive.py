"""`Archive`: stores each ended job as an `ArchivedJob` in DDFS, where any node can read it.

The tag `disco:job:<name>` lists the blob of the `ArchivedJob` first, followed by the job's pack (if
it is large) and its results. Garbage collection keeps these blobs for as long as the tag exists.
Before the tag is written, they are protected because the job owns them and its job record is
active.

A purge releases the job's ownership, and the blobs are deleted immediately unless another owner or
tag refers to them. If the job asked to save its results, Disco's tag `disco:results:<name>` also
lists them, so that they survive a purge.

Disco programs store additional values for a job under `disco:job:oob:<name>` and
`disco:job:results:<name>`. Such a tag could also be the archive of a job whose name starts with
`oob:` or `results:`. The tag's owner tells the two apart, because an archive is owned by its job.
"""

import functools
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from itertools import product

import msgspec

from peerdisco.node.coordination.catalog.fence import Fence
from peerdisco.node.coordination.state.status_messages import ArchivedJob
from peerdisco.spec.wire_versions import Feature, supports
from peerdisco_common.background import each
from peerdisco_common.bounded import BoundedDict
from peerdisco_common.codec import decode, encode
from peerdisco_common.urls import (
    BLOB,
    CLEANED_TAG,
    DISCO_RESULTS_TAG,
    INPUT_TAG,
    JOB_TAG,
    OOB_TAG,
    RESULTS_TAG,
    blob_id,
    blob_url,
)
from peerdisco_dht import BadName, Blobs, Tags, Unavailable

OOB = OOB_TAG.removeprefix(JOB_TAG)
"""The part after `JOB_TAG` that marks the tag in which Disco's `save_oob` stores values."""
AMBIGUOUS = (OOB, DISCO_RESULTS_TAG.removeprefix(JOB_TAG))
"""A tag with one of these prefixes after `JOB_TAG` may be an archive or a job's extra values."""
RECORD_BYTES_MAX = 64 * 1024 * 1024
TASKS_BYTES_MAX = 64 * 1024
"""Task details up to this size are stored in the `ArchivedJob`, and larger ones in a blob."""
NAMES_PER_PAGE = 12_500
"""How many job names are listed per page. Each page costs a call to every node."""
NAMES_MAX = 100_000
NAME_PAGES_MAX = 100
"""The limits on names and pages read. Beyond them, a listing is reported as incomplete."""
KINDS_MAX = NAMES_MAX
"""How many ambiguous names have their classification cached. This suffices for a full listing."""
ORDERED_MAX = 16_384
"""How many sort keys of job names stay cached."""


class Archive:
    """Writes, reads and deletes archived jobs, and caches recently read ones.

    Errors from the blob and tag stores propagate to the caller.
    """

    def __init__(self, blobs: Blobs, tags: Tags, records_cached_max: int) -> None:
        self._blobs = blobs
        self._tags = tags
        self._cache: BoundedDict[str, ArchivedJob] = BoundedDict(records_cached_max)
        self._is_job: BoundedDict[str, bool] = BoundedDict(KINDS_MAX)

    async def save_results(self, job: ArchivedJob, fence: Fence) -> None:
        """Store a successful job's results in a tag, so that purging the job keeps them.

        This is idempotent.
        """
        if job.status.results:
            tag = RESULTS_TAG + job.status.name
            await fence.write(partial(self._tags.replace, tag, job.status.results))

    async def drop_results(self, name: str, fence: Fence) -> None:
        """Delete the tag that `save_results` writes, if it exists."""
        # A tag that is protected by a token was not written by the job, so leave it.
        with suppress(LookupError, PermissionError):
            await fence.delete(self._tags, RESULTS_TAG + name)

    async def write(self, job: ArchivedJob, fence: Fence) -> None:
        """Store a job durably in the archive. Only the job's first write takes effect."""
        name = job.status.name
        results = job.status.results
        results = results or tuple((result.url,) for result in job.done if result.url)
        # Store large task details separately, so that reading a job's status stays fast.
        if len(job.tasks) > TASKS_BYTES_MAX:
            tasks = await self._blobs.put_bytes(job.tasks, owner=name, vital=True)
            job = msgspec.structs.replace(job, tasks=b"", tasks_blob=tasks.id)
        stored = await self._blobs.put_bytes(encode(job), owner=name, vital=True)
        side_results = [(blob.url,) for stored in job.status.side_results for blob in stored.blobs]
        urls = [(blob_url(stored.id),), *results, *side_results]
        if job.pack and not job.logged_pack:
            urls.insert(1, (blob_url(job.pack),))
        # A job that resumes this one needs the same key ranges.
        if job.status.resumable_until and job.status.ranges:
            urls.append((job.status.ranges,))
        if job.tasks_blob:
            urls.append((blob_url(job.tasks_blob),))
        await fence.write(partial(self._tags.record, JOB_TAG + name, urls, owner=name))

    async def read(self, name: str) -> ArchivedJob:
        """Return an archived job, or raise LookupError if there is none with that name."""
        cached = self._cache.use(name)
        if cached is not None:
            return cached
        tag = await self._tags.get(JOB_TAG + name)
        data = await self._blobs.read(blob_id(tag.urls[0][0]), limit_bytes=RECORD_BYTES_MAX)
        job = self._cache[name] = decode(data, ArchivedJob)
        return job

    async def has_tag(self, name: str) -> bool:
        """Return True if a job's tag exists, whether or not the archived job can be read."""
        with suppress(BadName):
            if name.startswith(AMBIGUOUS):
                return await self._read_owner(name) == name
            return await self._tags.exists(JOB_TAG + name)
        return False

    def clear(self) -> None:
        """Empty the caches."""
        self._cache.clear()
        self._is_job.clear()
        newest_first.cache_clear()

    async def names(self, prefix: str) -> tuple[list[str], bool]:
        """Return archived job names that start with `prefix`, and whether the list is complete."""
        found: list[str] = []
        is_complete = True
        after = ""
        for _ in range(NAME_PAGES_MAX):
            page = await self._tags.list(JOB_TAG + prefix, after=after, limit=NAMES_PER_PAGE)
            jobs, is_sure = await self._select_jobs(
                [name.removeprefix(JOB_TAG) for name in page.names]
            )
            found += jobs
            is_complete = is_complete and is_sure and not page.missing
            if page.next is None:
                return found, is_complete
            if len(found) >= NAMES_MAX:
                break
            after = page.next
        return found, False

    async def _select_jobs(self, names: Sequence[str]) -> tuple[list[str], bool]:
        """Filter `names` down to the names of archived jobs.

        Also returns whether every name could be checked.
        """
        kinds = {name: self._is_job.get(name) for name in names if name.startswith(AMBIGUOUS)}

        async def look_up(name: str) -> None:
            # After a failure the name stays unclassified, which marks the listing as incomplete.
            with suppress(Exception):
                owner = await self._read_owner(name)
                kinds[name] = owner == name
                if owner is not None:
                    self._is_job[name] = owner == name

        await each([name for name, kind in kinds.items() if kind is None], look_up)
        return [name for name in names if kinds.get(name, True)], None not in kinds.values()

    async def _read_owner(self, name: str) -> str | None:
        """Return the owner of the tag `JOB_TAG + name`, or None if there is no such tag."""
        try:
            return (await self._tags.get(JOB_TAG + name)).owner
        except LookupError:
            return None
        except PermissionError:
            # An archive is never protected by a token, so this tag is not one.
            return ""

    async def has_nothing_beside(self) -> bool:
        """Return True if no job in the cluster has optional extra tags.

        Returns False if that is uncertain.

        Clients create these tags, whose names start with `OOB_TAG` or `CLEANED_TAG`. If there are
        none, deleting a job need not look for them.
        """
        for prefix, deleted in product((OOB_TAG, CLEANED_TAG), (False, True)):
            try:
                page = await self._tags.list(prefix, deleted=deleted)
            except Unavailable:
                return False
            if page.names or page.missing or page.next is not None:
                return False
        return True

    async def delete(self, name: str, *, disowns: bool = False, is_alone: bool = False) -> None:
        """Delete a job from the archive, with its results and the tags that clients added for it.

        A blob is kept if another job or tag still refers to it. After a failure, call this method
        again to delete the rest.

        Args:
            name: The job's name.
            disowns: True if the caller will itself release the job's blobs for deletion.
            is_alone: True if clients have added no tags for the job, so that none are looked for.
        """
        if name.startswith(AMBIGUOUS) and await self._read_owner(name) not in (None, name):
            # The tag is not an archive. It holds another job's extra values.
            return
        # A job that was abandoned before its pack was stored may have this tag too.
        upload_tag = INPUT_TAG + name
        # True if every node can find the job's blobs by their owner, without a list.
        is_indexed = False
        with suppress(LookupError):
            job = await self.read(name)
            upload_tag = upload_tag if job.spec is None else job.spec.temporary_tag
            is_indexed = supports(job.status.wire, Feature.OWNERS)

        async def forget(tag: str, last: int = 0) -> None:
            if disowns and is_indexed:
                await self._tags.delete(tag, now=True)
            else:
                await self._forget_tag(tag, name, last=last)

        if upload_tag:
            await forget(upload_tag)
        for extra_tag in () if is_alone else (OOB_TAG + name, CLEANED_TAG + name):
            await self._delete_extra_tag(extra_tag)
        # Delete the archive's tag last, because a retry reads it to find the rest.
        await forget(JOB_TAG + name, last=1)
        self._cache.pop(name, None)

    async def _delete_extra_tag(self, tag: str) -> None:
        """Delete one of a job's optional tags, after checking that the tag exists.

        Deleting a tag that does not exist would leave a tombstone.
        """
        with suppress(LookupError, PermissionError):  # the tag may be protected by a token
            with suppress(PermissionError):
                if JOB_TAG + (await self._tags.history(tag)).owner == tag:
                    return  # it is the archive of another job
            await self._tags.delete(tag, now=True)

    async def _forget_tag(self, name: str, owner: str, *, last: int = 0) -> None:
        """Delete a tag, and release the blobs that the tag lists so that they can be deleted.

        Most blobs are released before the tag is deleted. The blobs of the first `last` entries are
        released afterwards, because a retry must be able to read them while the tag exists. If that
        last step fails, garbage collection deletes those blobs later.
        """
        try:
            urls = (await self._tags.get(name)).urls
            await self._release(urls[last:], owner)
            await self._tags.delete(name, now=True)
            await self._release(urls[:last], owner)
        except LookupError:
            with suppress(LookupError):
                # The tag may be deleted but still restorable. Remove it for good.
                await self._tags.delete(name, now=True)

    async def _release(self, entries: Sequence[Sequence[str]], owner: str) -> None:
        async def release(url: str) -> None:
            await self._blobs.delete(blob_id(url), owner=owner)

        urls = (url for replicas in entries for url in replicas)
        await each([url for url in urls if url.startswith(BLOB)], release)


def named_at(job: str) -> float:
    """Return the timestamp that the client put in a job's name, or 0 if there is none."""
    _, parts, _ = newest_first(job)
    # The sort key holds the negated megaseconds, seconds and microseconds.
    if len(parts) != 3 or min(parts[:2]) <= -(10**6):
        return 0.0
    return float(-parts[0] * 10**6 - parts[1])


@functools.lru_cache(ORDERED_MAX)  # the same names are sorted for every list
def newest_first(job: str) -> tuple[bool, tuple[int, ...], str]:
    """Sort key that orders job names newest first, by their `@<hex>:<hex>:<hex>` suffix.

    Names without such a suffix come last.
    """
    try:
        return False, tuple(-int(part, 16) for part in job.rpartition("@")[2].split(":")), job
    except ValueError:
        return True, (), job
