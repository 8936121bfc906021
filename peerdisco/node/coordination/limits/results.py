"""The coordinator's store of memoized results, which also prevents duplicate calls.

Results are kept in immutable files called *runs*. All results pass through the coordinator, so a
job writes about one run per second, however many tasks it has. Small runs of similar size are
merged, sixteen at a time.

Before a task calls the function, it *claims* the item's key. If two tasks have the same item:

    task A asks for key k    CALL     A now holds k, and calls the function
    task B asks for key k    WAIT
    task A sends the result           the result is written to a run
    task B asks for key k    KNOWN    B receives the stored result

If task A is lost instead, its claims are released, and task B receives CALL.
"""

import asyncio
import math
from collections.abc import Callable, Collection, Hashable, Sequence
from contextlib import suppress

import msgspec
from msgspec.structs import replace

from peerdisco.node.coordination.limits.index import Place, ResultIndex
from peerdisco.node.coordination.limits.provenance import Provenance
from peerdisco.spec.calls import remembered
from peerdisco.spec.calls.call_limits import (
    MESSAGE_BYTES_MAX,
    CallLimits,
    CallRequest,
    Claim,
    Result,
)
from peerdisco.spec.calls.remembered import HEAD, Listing, MemoStore
from peerdisco_common.background import each
from peerdisco_common.bounded import BoundedDict
from peerdisco_common.grouping import group_pairs
from peerdisco_dht import Denied

GATHER_S = 0.02
"""The number of seconds to wait so that results from several tasks are written together."""
CONFLICTS_MAX = 8
MERGED_RUNS = 16
MERGED_BYTES_MAX = 1 << 20
"""Result files of this size or larger are not merged any further."""
PAGE_BYTES = 1 << 20
PAGES_MAX = 128
"""The page size and capacity of the read cache. A page is also the unit of blob checksums."""


class Unusable(Exception):
    """Raised if the stored results cannot be used for this function. Users see the message."""


class _Submission(msgspec.Struct):
    """One request's memoized results, waiting to be written together with other requests'.

    After the write, `written` contains the results that were stored for all of those requests.
    """

    results: Sequence[Result]
    written: dict[bytes, Result] | None = None


class RememberedResults:
    """Looks up and stores the memoized results under one `remember` name, for one job.

    Its methods raise Unusable if the stored results do not belong to the function. Storage errors
    propagate.

    Attributes:
        is_loaded: An event that is set once the results of earlier jobs have been indexed.
    """

    def __init__(
        self, memo_store: MemoStore, limits: CallLimits, warn: Callable[[str], None]
    ) -> None:
        self._memo_store = memo_store
        self._limits = limits
        self._warn = warn
        self._listing = Listing()
        self._index = ResultIndex()
        self._pages: BoundedDict[tuple[str, int], bytes] = BoundedDict(PAGES_MAX)
        self._changing = asyncio.Lock()
        self._unwritten: list[_Submission] = []
        self._missing: dict[str, None] = {}
        self._holders: dict[bytes, Hashable] = {}
        self._held: dict[Hashable, list[bytes]] = {}
        self._provenance = Provenance(limits, warn)
        self.is_loaded = asyncio.Event()

    def claim(
        self, task: Hashable, request: CallRequest, *, may_call: bool, has_new_keys: bool = True
    ) -> tuple[bytes, list[Place]]:
        """Decide how a task obtains the result for each requested memoization key.

        The task either calls the function, waits for another task's call, or uses a stored result.
        Returns that decision for each key, as one byte, and the locations of the stored results.
        """
        self.release(task)
        holders = self._holders
        claims = bytearray()
        places = list[Place]()
        size = 0
        held = self._held[task] = [
            key for key in request.held if holders.setdefault(key, task) == task
        ]
        for key in request.keys:
            place = self._index.find(key)
            if place is None and may_call and holders.setdefault(key, task) == task:
                held.append(key)
                claims.append(Claim.CALL)
            elif place is None or size >= MESSAGE_BYTES_MAX:
                claims.append(Claim.WAIT)
            else:
                places.append(place)
                size += place.size
                claims.append(Claim.KNOWN)
        problem = self._provenance.check(
            request, pays=Claim.CALL in claims, has_new_keys=has_new_keys
        )
        if problem:
            raise Unusable(problem)
        return bytes(claims), places

    def release(self, task: Hashable) -> None:
        """Give up the keys that a task was going to compute, so that other tasks may do so."""
        for key in self._held.pop(task, ()):
            self._holders.pop(key, None)

    async def values(self, places: Sequence[Place]) -> tuple[bytes, ...]:
        """Read the stored results at `places`, and return them in the same order."""
        by_place = {place: await self._read(*place) for place in sorted(places)}
        return tuple(map(by_place.__getitem__, places))

    async def store(self, results: Sequence[Result]) -> tuple[tuple[bytes, bytes], ...]:
        """Store new results, and return the existing entries that conflict with them.

        The first value stored for a key wins. Each conflict is a `(key, stored value)` pair.
        """
        submission = _Submission(results)
        self._unwritten.append(submission)
        await asyncio.sleep(GATHER_S)
        async with self._changing:
            if submission.written is None:
                gathered = [*self._unwritten, submission]
                self._unwritten = []
                written = await self._write(
                    {result.key: result for pending in gathered for result in pending.results}
                )
                for pending in gathered:
                    pending.written = written
        assert submission.written is not None
        superseded = []
        for result in results:
            is_written = submission.written.get(result.key) is result
            place = None if is_written else self._index.find(result.key)
            if place is not None:
                value = await self._read(*place)
                if value != result.value:
                    superseded.append((result.key, value))
        return tuple(superseded)

    async def _write(self, results: dict[bytes, Result]) -> dict[bytes, Result]:
        """Store the results whose keys are not in the store yet, and return those results."""
        for _ in range(CONFLICTS_MAX):
            new = {key: result for key, result in results.items() if self._index.find(key) is None}
            run = remembered.run_of(new.values())
            if not new or await self._add(await self._memo_store.put(run), run, new_keys=new):
                return new
        raise TimeoutError("other jobs keep storing the same results")

    async def refresh(self) -> None:
        """Index the results that other jobs have stored, and merge small result files."""
        async with self._changing:
            missing = self._missing
            self._missing = {}
            # Reload first: a file that is missing because another job merged it is not lost.
            await self._reload_listing()
            if not self.is_loaded.is_set():
                self._provenance.load(self._listing)
                if self._listing.runs:
                    # A job may be allowed to read results that it cannot add to.
                    with suppress(Denied):
                        await self._write_notes()
            if any(run in self._index.sizes for run in missing):
                self._index.keep(tuple(run for run in self._index.sizes if run not in missing))
                self._warn_of_loss()
        self.is_loaded.set()
        tiers = group_pairs(
            (int(math.log(size, MERGED_RUNS)), (name, size))
            for name, size in self._index.sizes.items()
            if size < MERGED_BYTES_MAX
        )
        due = next((tier[:MERGED_RUNS] for tier in tiers.values() if len(tier) >= MERGED_RUNS), ())
        if due:
            run = remembered.merge_runs([await self._fetch(name, 0, size) for name, size in due])
            name = await self._memo_store.put(run)
            async with self._changing:
                await self._add(name, run, dict(due))

    async def _add(
        self,
        name: str,
        run: bytes,
        instead_of: Collection[str] = (),
        new_keys: Collection[bytes] = (),
    ) -> bool:
        """Add a file of memoized results to the store.

        Returns False if a concurrent change has made the file obsolete.
        """
        checked = self._listing
        for _ in range(CONFLICTS_MAX):
            if not all(map(self._index.sizes.__contains__, instead_of)):
                # Another job has merged these files, or the user has deleted them.
                return False
            if self._listing.code != self._limits.code:
                await self._reload_listing()
                await self._memo_store.mark(self._limits.code)
                await self._reload_listing()
            await self._write_notes()
            if self._listing is not checked and any(map(self._index.find, new_keys)):
                return False
            listing = await self._memo_store.add(self._listing, name, instead_of)
            if listing is not None:
                await self._index_run(name, run[: remembered.records_offset(run)])
                self._listing = listing
                self._index.keep(listing.runs)
                return True
            await self._reload_listing()
        raise TimeoutError("other jobs keep changing the tag of remembered results")

    async def record_classes(self) -> None:
        """Save the hashes of newly seen classes, even if the job stores no further results."""
        if self._listing.runs and self._provenance.unwritten():
            async with self._changing:
                with suppress(Denied):
                    await self._write_notes()

    async def _write_notes(self) -> None:
        notes = self._provenance.unwritten()
        if notes:
            for key, text in notes.items():
                await self._memo_store.note(key, text)
                self._provenance.written[key] = text
            await self._reload_listing()

    async def _reload_listing(self) -> None:
        """Index any new result files. Raise Unusable if they do not belong to this function."""
        listing = await self._memo_store.list(self._listing)
        if listing is self._listing:
            return
        problem = remembered.objection(listing, self._limits)
        if problem:
            raise Unusable(problem)
        await each([run for run in listing.runs if run not in self._index.sizes], self._load)
        if self._limits.accepts_old and listing.runs:
            await self._memo_store.mark(self._limits.code)
        self._limits = replace(self._limits, accepts_old=False)
        self._listing = listing
        self._index.keep(listing.runs)

    async def _load(self, run: str) -> None:
        try:
            end = remembered.records_offset(await self._read(run, 0, HEAD.size))
            await self._index_run(run, await self._read(run, 0, end))
        except LookupError:
            self._warn_of_loss()
        except ValueError as error:
            raise Unusable(f"the tag {self._limits.remember!r} lists {run}, but {error}") from None

    async def _index_run(self, run: str, start: bytes) -> None:
        for _ in self._index.add(run, start[HEAD.size :], may_replace=self.is_loaded.is_set()):
            await asyncio.sleep(0)

    async def _read(self, run: str, offset: int, size: int) -> bytes:
        """Read a byte range of a result file through the page cache."""
        parts = []
        for start in range(offset - offset % PAGE_BYTES, offset + size, PAGE_BYTES):
            page = self._pages.use((run, start))
            if page is None:
                page = self._pages[run, start] = await self._fetch(run, start, PAGE_BYTES)
            parts.append(page[max(0, offset - start) : offset + size - start])
        return b"".join(parts)

    async def _fetch(self, run: str, offset: int, size: int) -> bytes:
        try:
            return await self._memo_store.read(run, offset, size)
        except LookupError:
            self._missing[run] = None
            raise

    def _warn_of_loss(self) -> None:
        self._warn(
            f"some results in {self._limits.remember!r} are lost, so their calls are repeated"
        )
