"""Planted bugs in blob storage: durability, acknowledgements and garbage collection."""

import asyncio
from typing import Any

from peerdisco_dht.blobs import putting
from peerdisco_dht.blobs.acknowledgement import Targets, choose_targets
from peerdisco_dht.blobs.messages import BlobRow, Keep, Trashed, Verdict, Where
from peerdisco_dht.blobs.pins import Pins
from peerdisco_dht.blobs.putting import BlobInfo, Putter, _Results
from peerdisco_dht.blobs.spool import Spool
from peerdisco_dht.collection import rules
from peerdisco_dht.collection.rules import Decision, Generation
from peerdisco_dht.repair import missing
from peerdisco_dht.repair import rules as repair_rules
from peerdisco_dht.repair.core import RepairCore
from peerdisco_dht.repair.file_check import FileCheck
from peerdisco_sim.campaign.swarm import RARE_SCANS
from peerdisco_sim.planted.bug import bug, focus_schedule, put, replaces, with_work
from peerdisco_sim.run.schedule import Fault, Schedule, WorkloadSpec
from peerdisco_sim.world.disk import SimDisk, Steps

LOST = ("B1 acknowledged too early", "B1 blob lost", "B4")


@bug(*LOST, schedule=with_work("blobs"))
def missing_sync() -> None:
    """Plant a bug that acknowledges a blob although its bytes were never synced."""

    @replaces(Spool, "finish")
    async def finish(self: Spool) -> None:
        await self.writer.close()


@bug(*LOST, schedule=with_work("blobs"))
def missing_directory_sync() -> None:
    """Plant a bug that lets a power cut lose a blob's file name after the acknowledgement.

    It is planted in the simulated disk, where `peerdisco.host.storage.disk` syncs the directory.
    """

    @replaces(SimDisk, "_rename")
    def rename(self: SimDisk, source: str, target: str) -> Steps[None]:
        yield "rename", target, 0
        self.files.rename(source, target)


@bug("B1", schedule=with_work("blobs"))
def early_acknowledgement() -> None:
    """Plant a bug that acknowledges an upload before a quorum has durable copies."""

    @replaces(Putter, "_spread")
    async def spread(
        self: Putter, blob: str, size: int, pins: Pins, targets: Targets, small: Keep | None = None
    ) -> BlobInfo:
        results: _Results = asyncio.Queue()
        for node in targets.now:
            if node != self._context.me or small is not None:
                self._context.background.start(self._send(node, blob, pins, results, small))
        return BlobInfo(blob, size, len(targets.now))


def _collecting(seed: int) -> Schedule:
    """Build a schedule in which garbage collection runs every few seconds instead of daily."""
    return focus_schedule(
        seed,
        work={"blobs": {}},
        knobs={"storage.collection_interval_s": 5.0, "storage.trash_s": 5.0},
    )


@bug("B6", "B1", "B5", schedule=_collecting)
def live_blob_collected() -> None:
    """Plant a bug that makes garbage collection ignore tags and leases."""

    @replaces(rules, "decide")
    def decide(
        row: BlobRow, generation: Generation, *, is_replica: bool, **_known: bool
    ) -> Decision:
        if row.where is Where.NOWHERE or not is_replica:
            return Decision(Verdict.KEEP, "not here", row.trashed)
        if row.trashed is None:
            return Decision(Verdict.TRASH, "planted", Trashed(generation.number, generation.began))
        if row.trashed.generation < generation.number:
            return Decision(Verdict.REMOVE, "planted")
        return Decision(Verdict.KEEP, "in the trash", row.trashed)


@bug("B6", "B1", schedule=with_work("turnover"))
def marks_ignored() -> None:
    """Plant a bug that makes garbage collection remove tagged blobs once their leases expire."""
    original = rules.decide

    @replaces(rules, "decide")
    def decide(
        row: BlobRow, generation: Generation, *, is_referenced: bool, **known: bool
    ) -> Decision:
        del is_referenced
        return original(row, generation, is_referenced=False, **known)


def _archiving(seed: int) -> Schedule:
    """Build a schedule in which jobs end amid faults, and garbage collection follows soon."""
    knobs = {"storage.collection_interval_s": 3.0, "storage.trash_s": 3.0, "storage.lease_s": 3.0}
    return focus_schedule(seed, work={"small_jobs": {}}, knobs=knobs)


@bug("B6", "B1", schedule=_archiving)
def archive_ignored() -> None:
    """Plant a bug that makes garbage collection remove the blobs of archived jobs."""
    marks_ignored.plant()


def _lacking_third_copies(seed: int) -> Schedule:
    """Build a schedule in which blobs lack their third copy for a long time.

    One of nine nodes misses the uploads, and repair is slow.
    """
    return Schedule(
        seed=seed,
        nodes=9,
        duration_s=20.0,
        knobs={
            "storage.call_timeout_s": 0.5,
            "storage.retry_s": 0.5,
            "storage.repair_concurrency": 1,
            "storage.repair_bytes_per_s": 5000,
            "storage.repair_busy_bytes_per_s": 5000,
        },
        workloads=(WorkloadSpec("blobs", {"clients": 10, "sets_replicas": False}),),
        faults=(Fault(3.0, "kill", "n9", {"back_s": 16.0}),),
        trusting=True,
    )


@bug("B1 blob lost", schedule=_lacking_third_copies)
def two_promised_early() -> None:
    """Plant a bug that claims two nodes may fail while some blobs have only two copies.

    To create such blobs, the bug also keeps uploads from waiting for a third copy.
    """
    original = repair_rules.is_at_risk

    def is_at_risk(copies: int, wanted: int, _tolerated: int) -> bool:
        return original(copies, wanted, 0)

    @replaces(putting, "choose_targets")
    def choose_two_targets(**arguments: Any) -> Targets:
        return choose_targets(**{**arguments, "survives": 0})

    put(repair_rules, "is_at_risk", is_at_risk)
    put(missing, "is_at_risk", is_at_risk)


def _losing_files(seed: int) -> Schedule:
    """Build a schedule in which a node loses its files so late that few of them are read."""
    return Schedule(
        seed=seed,
        nodes=5,
        duration_s=10.0,
        knobs=dict(RARE_SCANS),
        workloads=(WorkloadSpec("blobs", {"sets_replicas": False}),),
        faults=(Fault(9.0, "file_loss", "n3"),),
    )


@bug("V4", schedule=_losing_files)
def index_trusted() -> None:
    """Plant a bug that counts the copies in a node's index, although their files have vanished."""

    @replaces(FileCheck, "_correct")
    async def correct(_self: FileCheck, _blob: str) -> None:
        return


def _repeating(seed: int) -> Schedule:
    """Build a schedule in which results lack a copy, and are purged and stored again."""
    return Schedule(
        seed=seed,
        nodes=3,
        duration_s=10.0,
        knobs=dict(RARE_SCANS),
        workloads=(WorkloadSpec("repeats"),),
        faults=(Fault(1.0, "disk_low", "n3", {"for_s": 8.0, "free_share": 0.01}),),
        heal=False,
    )


@bug("V4", schedule=_repeating)
def purged_blob_lacks_copies() -> None:
    """Plant a bug that keeps reporting the shortage of a blob which has since been purged."""
    put(RepairCore, "forget", lambda _self, _blob: None)
