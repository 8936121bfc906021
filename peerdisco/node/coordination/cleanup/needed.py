"""`Needed`: finds the jobs that a bulk purge must skip, because their data is still in use.

A purge keeps the blobs that other tags refer to, so saved results, outputs and cache entries are
safe anyway. Three kinds of reference do not protect their data, and a purge would break them: the
inputs of a job that is not archived yet, the job that it resumes, and tag entries that link to a
job.
"""

from collections.abc import Iterator, Mapping, Sequence
from urllib.parse import unquote

import msgspec

from peerdisco import jobpack
from peerdisco.node.coordination.catalog.listing import blobs_of
from peerdisco.node.coordination.errors import JobUnreachable, NoSuchJob
from peerdisco.node.coordination.jobs import Jobs
from peerdisco.node.coordination.ports import Ports
from peerdisco_common.background import each
from peerdisco_common.urls import (
    BLOB,
    DIR,
    DISCO,
    INPUT_TAG,
    JOB,
    JOB_TAG,
    OOB_TAG,
    REUSE_TAG,
    RUN_TAG,
    TAG,
    WEB,
    blob_id,
)
from peerdisco_dht.pacing import in_steps

DELETED_WITH_JOB = (OOB_TAG, JOB_TAG, INPUT_TAG)
"""The prefixes of the tags that a purge deletes."""


class _Dependencies(msgspec.Struct, frozen=True):
    """The jobs and blobs that one job depends on.

    The blobs are those inputs that the job did not upload itself.
    """

    jobs: frozenset[str] = frozenset()
    blobs: frozenset[str] = frozenset()


class Needed:
    """Finds the jobs that must not be purged, because a tag or another job still needs them.

    An instance serves one search, and caches what it reads about the jobs. The methods return a
    reason for each needed job. If a job or tag cannot be read, they raise JobUnreachable or a
    storage error, because it might need one of the jobs.
    """

    def __init__(self, ports: Ports, jobs: Jobs) -> None:
        self._ports = ports
        self._jobs = jobs
        self._dependencies: dict[str, _Dependencies] = {}

    async def by_tags(self, names: Sequence[str]) -> dict[str, str]:
        """Return the jobs among `names` that are linked from a tag. This reads all user tags."""
        wanted = frozenset(names)
        tags = self._ports.tags
        needed: dict[str, str] = {}

        async def read(tag: str) -> None:
            async for url in in_steps(await tags.links(tag)):
                for job in _jobs_in(url):
                    if job in wanted:
                        needed.setdefault(job, f"the tag {tag} links to it")

        after: str | None = "" if names else None
        while after is not None:
            page = await tags.list(after=after)
            if page.missing:
                raise JobUnreachable("cannot list all tags, since not all nodes respond")
            own = (*DELETED_WITH_JOB, REUSE_TAG, RUN_TAG)
            await each([tag for tag in page.names if not tag.startswith(own)], read)
            after = page.next
        return needed

    async def by_jobs(self, names: Sequence[str]) -> dict[str, str]:
        """Return the jobs among `names` that an active job is reading from or resuming.

        `names` are the jobs that are about to be purged. A reader that is among them counts only if
        something else needs that reader.
        """
        live, is_complete = await self._jobs.listing.live_names()
        if not is_complete:
            raise JobUnreachable("cannot list all active jobs, since not all nodes respond")
        live_jobs = dict.fromkeys(live)
        await each(
            [name for name in live_jobs if name not in self._dependencies], self._load_dependencies
        )
        needed: dict[str, str] = {}
        to_purge = frozenset(names)
        readers = [
            name for name in live_jobs if name not in to_purge and name in self._dependencies
        ]
        while readers:
            reader_of = await self._find_readers(
                readers, [name for name in names if name not in needed]
            )
            needed |= {name: f"job {reader} needs it" for name, reader in reader_of.items()}
            # A job that is spared stays, so the jobs that it reads must be spared too.
            readers = [
                name for name in reader_of if name in live_jobs and name in self._dependencies
            ]
        return needed

    async def _find_readers(
        self, readers: Sequence[str], names: Sequence[str]
    ) -> Mapping[str, str]:
        """Find which of the jobs in `names` are needed by the jobs in `readers`.

        The result maps each needed job to one job that depends on it.
        """
        found: dict[str, str] = {}
        wanted = frozenset(names)
        for reader in readers:
            found |= dict.fromkeys(sorted(self._dependencies[reader].jobs & wanted), reader)
        blob_readers = [reader for reader in readers if self._dependencies[reader].blobs]

        async def compare(name: str) -> None:
            blobs = frozenset(await blobs_of(self._ports, name))
            for reader in blob_readers:
                if not blobs.isdisjoint(self._dependencies[reader].blobs):
                    found.setdefault(name, reader)

        await each(names if blob_readers else (), compare)
        return found

    async def _load_dependencies(self, name: str) -> None:
        try:
            pack = await self._jobs.pack(name)
            if not pack:
                return
            spec = jobpack.parse(pack, python=None).spec
        except NoSuchJob:  # purged, or not accepted yet
            return
        except (ValueError, JobUnreachable) as error:
            raise JobUnreachable(f"cannot determine the inputs of job {name}: {error}") from None
        jobs = [spec.reuse.resumes] if spec.reuse else []
        blobs = []
        items = (block.urls for block in spec.blocks or ())
        async for urls in in_steps((*spec.stored_inputs(), *items)):
            jobs += [job for url in urls for job in _jobs_in(url)]
            blobs += [blob_id(url) for url in urls if url.startswith(BLOB)]
        uploaded = await self._ports.tags.contents(INPUT_TAG + name) if blobs else None
        own_blobs = uploaded[1] if uploaded else ()
        self._dependencies[name] = _Dependencies(
            frozenset(jobs), frozenset(blobs).difference(own_blobs)
        )


def _jobs_in(url: str) -> Iterator[str]:
    """Yield the parts of a URL that might be the names of jobs.

    Purging a job with such a name would break the URL.
    """
    if url.startswith(TAG):
        tag = url.rpartition("/")[2]
        yield from (tag.removeprefix(kind) for kind in DELETED_WITH_JOB if tag.startswith(kind))
    elif url.startswith((JOB, DIR, DISCO, *WEB)):
        yield from map(unquote, url.split("/")[3:])
