"""Verifies a backup, and removes old backups with their blobs. Neither needs a cluster."""

from contextlib import nullcontext

from peerdisco.client.backup.blob_files import (
    WrongContent,
    blob_files,
    blob_path,
    describe_damage,
    verify_blocks,
)
from peerdisco.client.backup.claims import BackupClaim, Work, is_running
from peerdisco.client.backup.folders import PARTIAL, PARTIAL_NAME, BackupTarget, Missing
from peerdisco.client.backup.manifests import Manifest, backup_ids, manifest_path
from peerdisco.client.backup.reports import Pruned, Tally
from peerdisco.client.parallel import Pool


def verify(target: BackupTarget, manifest: Manifest, tally: Tally) -> None:
    """Read and hash each blob of a backup, and report the tags that could not be restored."""
    backup = manifest.backup()
    tally.report.tags_total = backup.tags
    blobs = dict.fromkeys(item for tag in manifest.tags() for item in tag.blobs.items())

    def fault_of(blob: tuple[str, int]) -> str:
        try:
            with target.open(blob_path(*blob)) as file:
                for block in verify_blocks(blob[0], pool.blocks(file)):
                    tally.add(size=len(block))
        except Missing as error:
            return str(error)
        except WrongContent:
            return describe_damage(target, *blob)
        tally.add(blobs=1)
        return ""

    with Pool() as pool:
        results = zip(blobs, pool.map(fault_of, blobs), strict=True)
        faults = {blob: fault for blob, fault in results if fault}
    for name, problem in backup.problems.items():
        tally.report.problems[name] = f"the backup is incomplete: {problem}"
    for tag in manifest.tags():
        if fault := next(filter(None, map(faults.get, tag.blobs.items())), None):
            tally.report.problems[tag.name] = fault
        else:
            tally.add(tags=1)


def prune(target: BackupTarget, ids: list[str], *, dry_run: bool) -> Pruned:
    """Remove the backups in `ids`, and then the blobs that no remaining backup needs.

    If a backup is running, the removal of the blobs is postponed.
    """
    with nullcontext() if dry_run else BackupClaim(target, Work.PRUNE) as claim:
        # Check claims before listing manifests: a backup writes its manifest, then drops its claim.
        pruned = Pruned(removed=ids, postponed=is_running(target, Work.BACKUP, tidy=not dry_run))
        needed: set[tuple[str, int]] = set()
        for backup in set(backup_ids(target)).difference(ids):
            for tag in Manifest(target, backup).tags():
                needed.update(tag.blobs.items())
        paths = []
        if not pruned.postponed:
            for blob, size, written in blob_files(target):
                if (blob, size) not in needed:
                    paths.append(blob_path(blob, size))
                    pruned.blobs += 1
                    pruned.bytes += written
            names = (name for name, _ in target.files(PARTIAL))
            paths += (f"{PARTIAL}/{name}" for name in names if PARTIAL_NAME.fullmatch(name))
        if claim is not None:
            _remove(target, claim, list(map(manifest_path, ids)))
            target.sync()  # a power cut must not bring back a backup without its blobs
            _remove(target, claim, paths)
    return pruned


def _remove(target: BackupTarget, claim: BackupClaim, paths: list[str]) -> None:
    def remove(path: str) -> None:
        claim.check()
        target.remove(path)

    with Pool() as pool:
        for _ in pool.map(remove, paths):
            pass
