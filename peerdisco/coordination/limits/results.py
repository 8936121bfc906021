"""`RememberedResults`: what a job knows of the results under one name, and who is asking for more.

All results pass through the coordinator, so a job writes one run a second however many tasks it
has, and knows which task may call for a key. Small runs are merged, sixteen of a size at a time.
"""

from __future__ import annotations

import asyncio
import math
from collections import defaultdict
from collections.abc import Callable, Collection, Hashable, Sequence
from contextlib import suppress
from dataclasses import dataclass

from msgspec.structs import replace

from peerdisco.coordination.limits.index import Place, ResultIndex
from peerdisco.coordination.limits.provenance import Provenance
from peerdisco.spec import remembered
from peerdisco.spec.call_limits import MESSAGE_BYTES_MAX, CallLimits, CallRequest, Claim, Result
from peerdisco.spec.remembered import HEAD, Listing, Shelf
from peerdisco_common.background import each
from peerdisco_common.bounded import BoundedDict
from peerdisco_dht import Denied

GATHER_S = 0.02
"""How long results wait for those of other tasks."""
CONFLICTS_MAX = 8
MERGED_RUNS = 16
MERGED_BYTES_MAX = 1 << 20
"""A larger run is not merged any more."""
PAGE_BYTES, PAGES_MAX = 1 << 20, 128
"""Values are read in pages, the unit in which blobs are verified, and the last ones are kept."""


class Unusable(Exception):
    """What is stored under the name is not for this function; the message is for users."""


@dataclass(slots=True)
class _Submission:
    """The results of one request and, once they are stored, all that their run contains."""

    results: Sequence[Result]
    written: dict[bytes, Result] | None = None


class RememberedResults:
    """The results under one name. Coroutines raise Unusable, and as the shelf does.

    Attributes:
        is_loaded: Set once all results from before the job are known.
    """

    def __init__(self, shelf: Shelf, limits: CallLimits, warn: Callable[[str], None]) -> None:
        self._shelf = shelf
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
        self, task: Hashable, request: CallRequest, *, may_call: bool
    ) -> tuple[bytes, list[Place]]:
        """Decide on the keys of a request; return the claims, and where the known values are."""
        self.release(task)
        holders, claims, places, size = self._holders, bytearray(), list[Place](), 0
        held = self._held[task] = [k for k in request.held if holders.setdefault(k, task) == task]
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
        if problem := self._provenance.check(request, pays=Claim.CALL in claims):
            raise Unusable(problem)
        return bytes(claims), places

    def release(self, task: Hashable) -> None:
        """Let others call for the keys of a task."""
        for key in self._held.pop(task, ()):
            self._holders.pop(key, None)

    async def values(self, places: Sequence[Place]) -> tuple[bytes, ...]:
        found = {place: await self._read(*place) for place in sorted(places)}
        return tuple(map(found.__getitem__, places))

    async def store(self, results: Sequence[Result]) -> tuple[tuple[bytes, bytes], ...]:
        """Return when these keys can be found, with those that already had another value."""
        submission = _Submission(results)
        self._unwritten.append(submission)
        await asyncio.sleep(GATHER_S)
        async with self._changing:
            if submission.written is None:
                gathered, self._unwritten = [*self._unwritten, submission], []
                written = await self._write({r.key: r for one in gathered for r in one.results})
                for one in gathered:
                    one.written = written
        assert submission.written is not None
        superseded = []
        for result in results:
            is_written = submission.written.get(result.key) is result
            place = None if is_written else self._index.find(result.key)
            if place is not None and (value := await self._read(*place)) != result.value:
                superseded.append((result.key, value))
        return tuple(superseded)

    async def _write(self, results: dict[bytes, Result]) -> dict[bytes, Result]:
        """Store and return those results whose keys have no value yet."""
        for _ in range(CONFLICTS_MAX):
            new = {key: one for key, one in results.items() if self._index.find(key) is None}
            run = remembered.run_of(new.values())
            if not new or await self._add(await self._shelf.put(run), run, new_keys=new):
                return new
        raise TimeoutError("other jobs keep storing the same results")

    async def refresh(self) -> None:
        """Learn what other jobs have stored, and merge small runs."""
        async with self._changing:
            missing, self._missing = self._missing, {}
            await self._list()  # a run that another job has merged is not lost
            if not self.is_loaded.is_set():
                self._provenance.load(self._listing)
                if self._listing.runs:
                    with suppress(Denied):  # a job may read results that it cannot add to
                        await self._write_notes()
            if any(run in self._index.sizes for run in missing):
                self._index.keep(tuple(run for run in self._index.sizes if run not in missing))
                self._warn_of_loss()
        self.is_loaded.set()
        tiers = defaultdict(list)
        for name, size in self._index.sizes.items():
            if size < MERGED_BYTES_MAX:
                tiers[int(math.log(size, MERGED_RUNS))].append((name, size))
        if due := next(
            (one[:MERGED_RUNS] for one in tiers.values() if len(one) >= MERGED_RUNS), ()
        ):
            run = remembered.merged([await self._fetch(name, 0, size) for name, size in due])
            name = await self._shelf.put(run)
            async with self._changing:
                await self._add(name, run, dict(due))

    async def _add(
        self,
        name: str,
        run: bytes,
        instead_of: Collection[str] = (),
        new_keys: Collection[bytes] = (),
    ) -> bool:
        """List a run. Return False if another coordinator's change has made it obsolete."""
        checked = self._listing
        for _ in range(CONFLICTS_MAX):
            if not all(map(self._index.sizes.__contains__, instead_of)):
                return False  # another job has merged them, or the user has deleted them
            if self._listing.code != self._limits.code:
                await self._list()
                await self._shelf.mark(self._limits.code)
                await self._list()
            await self._write_notes()
            if self._listing is not checked and any(map(self._index.find, new_keys)):
                return False
            if (listing := await self._shelf.add(self._listing, name, instead_of)) is not None:
                await self._index_run(name, run[: remembered.records_offset(run)])
                self._listing = listing
                self._index.keep(listing.runs)
                return True
            await self._list()
        raise TimeoutError("other jobs keep changing it")

    async def _write_notes(self) -> None:
        if notes := self._provenance.unwritten():
            for key, text in notes.items():
                await self._shelf.note(key, text)
                self._provenance.written[key] = text
            await self._list()

    async def _list(self) -> None:
        if (found := await self._shelf.list(self._listing)) is self._listing:
            return
        if problem := remembered.objection(found, self._limits):
            raise Unusable(problem)
        await each([one for one in found.runs if one not in self._index.sizes], self._load)
        if self._limits.accepts_old and found.runs:
            await self._shelf.mark(self._limits.code)
        self._limits = replace(self._limits, accepts_old=False)
        self._listing = found
        self._index.keep(found.runs)

    async def _load(self, run: str) -> None:
        try:
            end = remembered.records_offset(await self._read(run, 0, HEAD.size))
            await self._index_run(run, await self._read(run, 0, end))
        except LookupError:
            self._warn_of_loss()
        except ValueError as error:
            raise Unusable(f"the tag {self._limits.remember!r} has {run}, but {error}") from None

    async def _index_run(self, run: str, start: bytes) -> None:
        for _ in self._index.add(run, start[HEAD.size :], may_replace=self.is_loaded.is_set()):
            await asyncio.sleep(0)

    async def _read(self, run: str, offset: int, size: int) -> bytes:
        parts = []
        for start in range(offset - offset % PAGE_BYTES, offset + size, PAGE_BYTES):
            if (page := self._pages.use((run, start))) is None:
                page = self._pages[run, start] = await self._fetch(run, start, PAGE_BYTES)
            parts.append(page[max(0, offset - start) : offset + size - start])
        return b"".join(parts)

    async def _fetch(self, run: str, offset: int, size: int) -> bytes:
        try:
            return await self._shelf.read(run, offset, size)
        except LookupError:
            self._missing[run] = None
            raise

    def _warn_of_loss(self) -> None:
        self._warn(f"some results in {self._limits.remember!r} are lost, and are asked again")
