"""The archive of ended jobs: an `ArchivedJob` in DDFS, under a tag that any node can read.

The tag `disco:job:<name>` lists the blob of the `ArchivedJob` first, then a large pack and the
results, so that garbage collection keeps them for as long as the tag exists; before that it keeps
them because the job owns them and its job record says that it is active. A purge releases the job's
ownership, and the blobs are deleted at once unless another owner or tag refers to them. If a job
asked for it, its results are also listed by Disco's `disco:results:<name>`, so that a purge does
not delete them.

Disco's programs keep values beside a job under `disco:job:oob:<name>` and
`disco:job:results:<name>`, which could also be the archives of jobs whose names have these
prefixes. The tag's owner distinguishes them: an archive is owned by its job.
"""

from __future__ import annotations

import functools
from collections.abc import Sequence
from contextlib import suppress
from itertools import product

import msgspec

from peerdisco.node.coordination.state.messages import ArchivedJob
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
from peerdisco_dht import Blobs, Tags, Unavailable

OOB = OOB_TAG.removeprefix(JOB_TAG)
"""The prefix of a job's name in the tag where Disco's `save_oob` puts values."""
AMBIGUOUS = (OOB, DISCO_RESULTS_TAG.removeprefix(JOB_TAG))
"""A tag with one of these after `JOB_TAG` is a job's archive, or holds values beside a job."""
RECORD_BYTES_MAX = 64 * 1024 * 1024
TASKS_BYTES_MAX = 64 * 1024
"""Task details up to this size are part of the `ArchivedJob`; larger ones have their own blob."""
NAMES_PER_PAGE = 12_500
"""How many names of jobs are listed per page; each page costs a call to every node."""
NAMES_MAX, NAME_PAGES_MAX = 100_000, 100
"""The most names and pages that are read; jobs beyond them are missing from lists."""
KINDS_MAX = NAMES_MAX
"""Maximum number of ambiguous names whose kind is cached: enough for a whole list."""
ORDERED_MAX = 16_384
"""How many sort keys of job names stay cached."""


class Archive:
    """Writes and reads archived jobs, and caches a few. Failures are those of blobs and tags."""

    def __init__(self, blobs: Blobs, tags: Tags, records_cached_max: int) -> None:
        self._blobs = blobs
        self._tags = tags
        self._cache: BoundedDict[str, ArchivedJob] = BoundedDict(records_cached_max)
        self._is_job: BoundedDict[str, bool] = BoundedDict(KINDS_MAX)

    async def save_results(self, job: ArchivedJob) -> None:
        """List a ready job's results in a tag of their own. Idempotent."""
        if job.status.results:
            await self._tags.replace(RESULTS_TAG + job.status.name, job.status.results)

    async def drop_results(self, name: str) -> None:
        """Delete the tag that `save_results` writes, if it exists."""
        with suppress(LookupError, PermissionError):  # a tag with a token is not the job's
            await self._tags.delete(RESULTS_TAG + name, now=True)

    async def write(self, job: ArchivedJob) -> None:
        """Archive a job, durably. Idempotent."""
        name, results = job.status.name, job.status.results
        results = results or tuple((one.url,) for one in job.done if one.url)
        if len(job.tasks) > TASKS_BYTES_MAX:  # so that reading a status stays fast
            tasks = await self._blobs.put_bytes(job.tasks, owner=name, vital=True)
            job = msgspec.structs.replace(job, tasks=b"", tasks_blob=tasks.id)
        stored = await self._blobs.put_bytes(encode(job), owner=name, vital=True)
        side_results = [(one.url,) for one in job.status.side_results]
        urls = [(blob_url(stored.id),), *results, *side_results]
        if job.pack and not job.logged_pack:
            urls.insert(1, (blob_url(job.pack),))
        if job.status.resumable_until and job.status.ranges:  # a resuming job needs the same ranges
            urls.append((job.status.ranges,))
        if job.tasks_blob:
            urls.append((blob_url(job.tasks_blob),))
        await self._tags.record(JOB_TAG + name, urls, owner=name)

    async def read(self, name: str) -> ArchivedJob:
        """An archived job. Raises LookupError when there is none of that name."""
        if (cached := self._cache.use(name)) is not None:
            return cached
        tag = await self._tags.get(JOB_TAG + name)
        blob = blob_id(tag.urls[0][0])
        data = await self._blobs.read(blob, limit_bytes=RECORD_BYTES_MAX)
        job = self._cache[name] = decode(data, ArchivedJob)
        return job

    def clear(self) -> None:
        """Empty the caches."""
        self._cache.clear()
        self._is_job.clear()
        newest_first.cache_clear()

    async def names(self, prefix: str) -> tuple[list[str], bool]:
        """The archived jobs whose names begin with the prefix, and whether those are all."""
        found: list[str] = []
        whole = True
        after = ""
        for _ in range(NAME_PAGES_MAX):
            page = await self._tags.list(JOB_TAG + prefix, after=after, limit=NAMES_PER_PAGE)
            jobs, is_sure = await self._jobs_in([name.removeprefix(JOB_TAG) for name in page.names])
            found += jobs
            whole = whole and is_sure and not page.missing
            if page.next is None:
                return found, whole
            if len(found) >= NAMES_MAX:
                break
            after = page.next
        return found, False

    async def _jobs_in(self, names: Sequence[str]) -> tuple[list[str], bool]:
        """The names after `JOB_TAG` that belong to jobs, and whether all could be classified."""
        kinds = {name: self._is_job.get(name) for name in names if name.startswith(AMBIGUOUS)}

        async def look_up(name: str) -> None:
            with suppress(Exception):  # the list is then reported as incomplete
                owner = await self._owner(name)
                kinds[name] = owner == name
                if owner is not None:
                    self._is_job[name] = owner == name

        await each([name for name, kind in kinds.items() if kind is None], look_up)
        return [name for name in names if kinds.get(name, True)], None not in kinds.values()

    async def _owner(self, name: str) -> str | None:
        """The owner of the tag with this name after `JOB_TAG`; None if there is no such tag."""
        try:
            return (await self._tags.get(JOB_TAG + name)).owner
        except LookupError:
            return None
        except PermissionError:  # archives have no tokens
            return ""

    async def has_nothing_beside(self) -> bool:
        """Whether it is certain that no job has a tag that Disco's programs put beside it."""
        for prefix, deleted in product((OOB_TAG, CLEANED_TAG), (False, True)):
            try:
                page = await self._tags.list(prefix, deleted=deleted)
            except Unavailable:
                return False
            if page.names or page.missing or page.next is not None:
                return False
        return True

    async def delete(self, name: str, *, disowns: bool = False, is_alone: bool = False) -> None:
        """Delete a job from the archive, with its results and what clients have put beside it.

        Blobs that another owner or tag refers to stay, such as saved results. After a failure, call
        it again to delete the rest. A caller that `disowns` the job frees its blobs itself;
        `is_alone` is the result of `has_nothing_beside`.
        """
        if name.startswith(AMBIGUOUS) and await self._owner(name) not in (None, name):
            return  # the tag holds values beside another job
        pushed = INPUT_TAG + name  # also of a job that was abandoned before its pack was stored
        is_indexed = False  # whether all nodes can find the job's blobs without a list
        with suppress(LookupError):
            job = await self.read(name)
            pushed = pushed if job.spec is None else job.spec.temporary_tag
            is_indexed = supports(job.status.wire, Feature.OWNERS)

        async def forget(tag: str, last: int = 0) -> None:
            if disowns and is_indexed:
                await self._tags.delete(tag, now=True)
            else:
                await self._forget_tag(tag, name, last=last)

        if pushed:
            await forget(pushed)
        for beside in () if is_alone else (OOB_TAG + name, CLEANED_TAG + name):
            await self._delete_beside(beside)
        await forget(JOB_TAG + name, last=1)
        self._cache.pop(name, None)

    async def _delete_beside(self, tag: str) -> None:
        """Delete a tag that few jobs have. Deleting a missing one would leave a tombstone."""
        with suppress(LookupError, PermissionError):  # the tag may be protected by a token
            with suppress(PermissionError):
                if JOB_TAG + (await self._tags.history(tag)).owner == tag:
                    return  # it is the archive of another job
            await self._tags.delete(tag, now=True)

    async def _forget_tag(self, name: str, owner: str, *, last: int = 0) -> None:
        """Delete a tag, and release the owner's claims to the blobs that it lists.

        The first `last` entries are released after the tag is deleted, since a retry needs them
        while the tag exists. If that fails, garbage collection deletes what a purged job owned.
        """
        try:
            urls = (await self._tags.get(name)).urls
            await self._release(urls[last:], owner)
            await self._tags.delete(name, now=True)
            await self._release(urls[:last], owner)
        except LookupError:
            with suppress(LookupError):
                # Also drop a deleted tag that can be restored.
                await self._tags.delete(name, now=True)

    async def _release(self, entries: Sequence[Sequence[str]], owner: str) -> None:
        async def release(url: str) -> None:
            await self._blobs.delete(blob_id(url), owner=owner)

        urls = (url for replicas in entries for url in replicas)
        await each([url for url in urls if url.startswith(BLOB)], release)


def named_at(job: str) -> float:
    """The wall time in a job's name, by the clock of its client; 0 if it has none."""
    _, parts, _ = newest_first(job)
    return (
        float(-parts[0] * 10**6 - parts[1])
        if len(parts) == 3 and min(parts[:2]) > -(10**6)
        else 0.0
    )


@functools.lru_cache(ORDERED_MAX)  # the same names are sorted for every list
def newest_first(job: str) -> tuple[bool, tuple[int, ...], str]:
    """Sort key for names of jobs: newest first by their `@<hex>:<hex>:<hex>`, other names last."""
    try:
        return False, tuple(-int(part, 16) for part in job.rpartition("@")[2].split(":")), job
    except ValueError:
        return True, (), job
