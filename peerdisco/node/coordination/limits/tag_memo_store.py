"""Storage of memoized result files as the blobs of a tag."""

from collections.abc import Collection
from contextlib import ExitStack

from peerdisco.spec.calls.remembered import CODE, EXTENSION, NOTES, Listing
from peerdisco_common.rest.file_names import file_url
from peerdisco_common.urls import BLOB, blob_id, blob_url
from peerdisco_dht import Caller, Conflict, NoSuchTag, Storage
from peerdisco_dht.blobs.pins import TAG_OWNER


class TagMemoStore:
    """A result store that keeps each file of memoized results as a blob in a tag.

    A file's name is its blob URL. If the tag does not exist, it is created for `owner`.
    """

    def __init__(self, storage: Storage, name: str, owner: str) -> None:
        self._storage = storage
        self._tags = storage.tags
        self._name = name
        self._caller = Caller(name=owner)

    def try_lock(self, job: str, locks: ExitStack) -> str:
        # No lock is needed, because no other cluster can use this tag.
        del job, locks
        return ""

    async def list(self, known: Listing) -> Listing:
        try:
            tag = await self._tags.get(self._name, brief=True)
            if tag.version == known.version:
                return known
            if len(tag.urls) < tag.entries:
                tag = await self._tags.get(self._name)
        except NoSuchTag:
            return Listing()
        runs = tuple(urls[0] for urls in tag.urls if urls)
        is_ours = all(run.startswith(BLOB) for run in runs)
        notes = {key: tag.attrs[key] for key in NOTES if key in tag.attrs}
        return Listing(runs, tag.attrs.get(CODE, "") if is_ours else "", tag.version, notes)

    async def mark(self, code: str) -> None:
        await self._storage.admit(self._name, self._caller.name)
        await self._tags.append(self._name, [], caller=self._caller)
        await self._tags.set_attribute(self._name, CODE, code, caller=self._caller)

    async def note(self, key: str, text: str) -> None:
        await self._tags.set_attribute(self._name, key, text, caller=self._caller)

    async def put(self, run: bytes) -> str:
        return blob_url((await self._storage.blobs.put_bytes(run, owner=TAG_OWNER)).id)

    async def add(self, known: Listing, run: str, instead_of: Collection[str]) -> Listing | None:
        runs = (run, *(other for other in known.runs if other not in instead_of))
        name = self._name
        version = known.version
        caller = self._caller
        try:
            if instead_of:  # The tag still refers to the other runs, so they need no new pins.
                await self._storage.blobs.pin([blob_id(run)], owner=TAG_OWNER)
                entries = [self._entry(url) for url in runs]
                changed = await self._tags.rewrite(name, entries, version, caller=caller)
            else:
                entries = [self._entry(run)]
                await self._storage.admit(name, caller.name, entries)
                changed = await self._tags.append(
                    name, entries, if_version=version, caller=caller, is_internal=True
                )
        except Conflict:
            return None
        return Listing(runs, known.code, changed.version, known.notes)

    async def read(self, run: str, offset: int, size: int) -> bytes:
        async with self._storage.blobs.get(blob_id(run), offset=offset, size=size) as pieces:
            return b"".join([piece async for piece in pieces])

    def _entry(self, run: str) -> tuple[str, ...]:
        return run, file_url(blob_id(run), f"{blob_id(run)[3:15]}.{EXTENSION}", 0)
