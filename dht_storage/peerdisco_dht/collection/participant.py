"""A storage node's part in a garbage collection: collect marks, then sweep its own copies.

A generation is open on a node from Begin until the placement changes, a newer one begins or the
node restarts; marks are in memory only. A node sweeps nothing unless all 4096 partitions have
reported what they name, so a lost message only means that garbage stays.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field

import msgspec

from peerdisco_dht.blobs.blob_store import BLOBS, BlobStore
from peerdisco_dht.blobs.bloom_filter import BloomFilter
from peerdisco_dht.blobs.identity import digest_of, partition_of_blob
from peerdisco_dht.blobs.leases import Leases
from peerdisco_dht.blobs.messages import BATCH_MAX, BlobRow, Role, Verdict, Where
from peerdisco_dht.blobs.pins import SHARED, owner_of
from peerdisco_dht.blobs.replica_sets import USUAL, ReplicaSets
from peerdisco_dht.calls import Method
from peerdisco_dht.capacity.space import DiskSpace, SpaceState
from peerdisco_dht.collection import rules
from peerdisco_dht.collection.messages import Ack, Begin, Marks, Sweep, Swept
from peerdisco_dht.collection.rules import TRASH_S_LOW, Finding, Terms
from peerdisco_dht.context import StorageContext
from peerdisco_dht.keys import PARTITIONS
from peerdisco_dht.ports import NodeId
from peerdisco_dht.repair.repair import Repair

logger = logging.getLogger(__name__)

BEGIN = Method("dht/collection/begin", Begin, Ack)
MARKS = Method("dht/collection/marks", Marks, Ack)
SWEEP = Method("dht/collection/sweep", Sweep, Swept)
GENERATION_ROW = b"dht/collection/generation"
PAGE_ROWS = BATCH_MAX
COUNT_ROWS = 1000
SAMPLE_MAX = 100
"""Maximum number of verdicts that a page of a dry run reports."""


@dataclass(slots=True)
class _OpenGeneration:
    """A generation that is open here."""

    terms: Terms
    since: int
    marks: BloomFilter
    owners: dict[str, Terms | None] = field(default_factory=dict)
    """The live owners, each with the last generation in which it was not alive, if known here."""
    requested: dict[bytes, int] = field(default_factory=dict)
    """Copies wanted by tags with their own replication factor; these are not in `marks`."""
    reported: dict[int, None] = field(default_factory=dict)
    """The partitions that have reported everything."""

    @property
    def complete(self) -> bool:
        return len(self.reported) == PARTITIONS


class Participant:
    """Serves the collector and the markers on this node.

    Args:
        objection: Returns why a collector that knows no versions of tags is refused, if it is.
    """

    def __init__(
        self,
        context: StorageContext,
        blob_store: BlobStore,
        leases: Leases,
        replica_sets: ReplicaSets,
        repair: Repair,
        disk_space: DiskSpace,
        objection: Callable[[], Awaitable[str]],
    ) -> None:
        self._objection = objection
        self._context = context
        self._blob_store = blob_store
        self._leases = leases
        self._replica_sets = replica_sets
        self._repair = repair.check_soon
        self._replicated_elsewhere = repair.missing.replicated_elsewhere
        self._disk_space = disk_space
        self._open: _OpenGeneration | None = None
        self._last: tuple[Terms, dict[str, Terms | None]] | None = None
        """The last generation with reports of all partitions, and its owners."""
        row = context.index.get(GENERATION_ROW)
        leases.generation = int(row) if row is not None else 0
        context.epochs.serve(BEGIN, self._begin)
        context.epochs.serve(MARKS, self._marks)
        context.epochs.serve(SWEEP, self._sweep)

    async def _begin(self, peer: NodeId, request: Begin) -> Ack:
        if not request.knows_versions and (reason := await self._objection()):
            return Ack(reason)
        number = request.generation
        newest = self._leases.generation
        if number <= newest:
            return Ack(f"generation {newest} has already started here")
        if self._context.layouts.layout.previous:
            return Ack("the storage layout is changing")
        # The generation is raised before it is durable, and acknowledged only afterwards: copies
        # that are touched from here on get the new number even if the node restarts.
        self._leases.generation = number
        self._open = None
        await self._context.index.commit([(GENERATION_ROW, b"%d" % number)])
        await self._blob_store.settle()
        expected = await self._count()
        is_low = (await self._disk_space.measure()).state is not SpaceState.OK
        if number != self._leases.generation:
            return Ack("superseded by a newer generation")
        trash_s = min(self._context.config.trash_s, TRASH_S_LOW if is_low else math.inf)
        terms = Terms(number, self._leases.wall_time(), trash_s, self._context.config.released_s)
        since = self._context.layouts.layout.since
        self._open = _OpenGeneration(terms, since, BloomFilter(expected, seed=number))
        logger.info(f"event=collection_begins generation={number} collector={peer} rows={expected}")
        return Ack(knows_versions=True)

    async def _marks(self, _peer: NodeId, marks: Marks) -> Ack:
        current = self._current(marks.generation)
        if current is None:
            return Ack("this generation has not started here")
        for digest in marks.ids:
            current.marks.add(digest)
        for digest, replicas in marks.requested:
            current.requested[digest] = max(replicas, current.requested.get(digest, 0))
        for owner in marks.owners:
            current.owners.setdefault(owner, None)
        current.reported.update(dict.fromkeys(marks.partitions))
        return Ack()

    async def _sweep(self, _peer: NodeId, request: Sweep) -> Swept:
        current = self._current(request.generation)
        if current is None:
            return Swept({}, refused="this generation has not started here")
        if not current.complete:
            missing = PARTITIONS - len(current.reported)
            return Swept({}, refused=f"{missing} partitions have not reported their references")
        self._compare_owners(current)
        rows = self._blob_store.scan(request.after, PAGE_ROWS)
        # A cache is deleted only if a replica has the blob: ask about those due for deletion.
        caches = [
            blob
            for blob, row in rows
            if row.role is Role.CACHE
            and self._judge(blob, row, current, spare=True).verdict is Verdict.REMOVE
        ]
        spare = await self._replicated_elsewhere(caches) if caches else ()
        counts: dict[str, tuple[int, int]] = {}
        sample: list[tuple[str, int, str, str]] = []
        for blob, row in rows:
            if self._current(request.generation) is None:
                return Swept(counts, refused="the storage layout has changed since")
            finding = await self._apply(
                blob, row, current, spare=blob in spare, dry_run=request.dry_run
            )
            bytes_here = row.size if row.where is not Where.NOWHERE else 0
            copies, size = counts.get(finding.verdict, (0, 0))
            counts[finding.verdict] = (copies + 1, size + bytes_here)
            if request.dry_run and finding.verdict in (Verdict.TRASH, Verdict.REMOVE):
                sample.append((blob, bytes_here, finding.verdict, finding.reason))
        after = rows[-1][0] if rows and self._blob_store.count(rows[-1][0], 1)[0] else ""
        if not after and not request.dry_run:
            await self._remove_orphans()
        return Swept(counts, after, tuple(sample[:SAMPLE_MAX]))

    def _compare_owners(self, current: _OpenGeneration) -> None:
        """Note which of the live owners are new since the last generation."""
        if self._last is not None and self._last[0] is not current.terms:
            terms, owners = self._last
            current.owners = {owner: owners.get(owner, terms) for owner in current.owners}
        self._last = current.terms, current.owners

    async def _apply(
        self, blob: str, row: BlobRow, current: _OpenGeneration, *, spare: bool, dry_run: bool
    ) -> Finding:
        """Judge a row; unless in a dry run, judge it again under its lock and carry that out.

        A lease that ends later than a fresh one comes from a wrong clock, and is shortened.
        """
        if not dry_run:
            row = await self._set_replicas(blob, row, current)
        finding = self._judge(blob, row, current, spare=spare)
        is_settled = finding.verdict is Verdict.KEEP and finding.trashed == row.trashed
        if dry_run or (is_settled and row.lease <= self._leases.fresh()):
            return finding
        latest = finding

        def judgement(blob: str, row: BlobRow) -> tuple[Verdict, BlobRow]:
            nonlocal latest
            latest = self._judge(blob, row, current, spare=spare)
            lease = min(row.lease, self._leases.fresh())
            judged = msgspec.structs.replace(row, trashed=latest.trashed, lease=lease)
            return latest.verdict, judged

        await self._blob_store.judge(blob, judgement)
        if latest.verdict is Verdict.TRASH:
            # Reset the requested copies, or a node with an extra copy would restore the replicas.
            await self._blob_store.set_replicas(blob, USUAL)
        if latest.verdict is not Verdict.KEEP:
            logger.info(
                f"event=collected verdict={latest.verdict} blob={blob} bytes={row.size} "
                f"generation={current.terms.number} reason={latest.reason!r}"
            )
        return latest

    async def _set_replicas(self, blob: str, row: BlobRow, current: _OpenGeneration) -> BlobRow:
        """Record how many copies of a blob its tags want together, and notify repair."""
        if self._context.me not in self._context.layouts.replica_set(partition_of_blob(blob)):
            return row
        digest = digest_of(blob)
        usual = self._context.layouts.layout.replicas
        replicas = current.requested.get(digest)
        if digest in current.marks:
            replicas = max(usual, replicas or usual)
        if replicas is None:
            return row
        replicas = USUAL if replicas == usual else replicas
        if row.replicas == replicas:
            return row
        if await self._blob_store.set_replicas(blob, replicas):
            self._repair(blob)
        return self._blob_store.row(blob) or row

    def _judge(self, blob: str, row: BlobRow, current: _OpenGeneration, *, spare: bool) -> Finding:
        digest = digest_of(blob)
        is_in_set = self._context.me in self._context.layouts.replica_set(partition_of_blob(blob))
        return rules.judge(
            row,
            current.terms,
            is_replica=is_in_set
            and self._context.me in self._replica_sets.nodes(blob, row.replicas),
            named=digest in current.marks or digest in current.requested,
            held=any(owner_of(each) in current.owners for each in row.pins.live)
            or (SHARED in row.pins.live and rules.may_be_held(row, current.owners.values())),
            spare=spare,
        )

    def _current(self, generation: int) -> _OpenGeneration | None:
        """The open generation, if it is this one and the placement is the one it began under."""
        layout = self._context.layouts.layout
        if self._open is not None and (self._open.since != layout.since or layout.previous):
            self._open = None
        if self._open is None or self._open.terms.number != generation:
            return None
        return self._open

    async def _count(self) -> int:
        count, after = self._blob_store.count("", COUNT_ROWS)
        while after:
            await asyncio.sleep(0)
            more, after = self._blob_store.count(after, COUNT_ROWS)
            count += more
        return count

    async def _remove_orphans(self) -> None:
        """Remove files without a row, which a crash between two steps can leave."""
        for prefix in await self._context.disk.list(BLOBS):
            directory = f"{BLOBS}/{prefix}"
            for number, name in enumerate(await self._context.disk.list(directory), 1):
                if number % PAGE_ROWS == 0:  # ten million copies are 40,000 in each directory
                    await asyncio.sleep(0)
                if not self._blob_store.holds(name) and await self._blob_store.remove_orphan(
                    directory, name
                ):
                    logger.info(f"event=orphan_removed file={directory}/{name}")
