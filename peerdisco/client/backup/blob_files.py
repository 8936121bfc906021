"""The blob files in a backup target, named `blobs/AB/b3-AB....SIZE` and shared by all backups.

A file counts only if its size matches the size in its name. One listing therefore shows which blobs
are present, and a truncated file is never mistaken for a blob.
"""

import re
import threading
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager

from peerdisco.client.backup.folders import BLOBS, BackupTarget
from peerdisco.client.errors import PeerdiscoError
from peerdisco_common.urls import BLOB, blob_id
from peerdisco_dht.blobs.identity import Chunker

LOCKS = 1024
_FILE = re.compile(r"(b3-[0-9a-f]{64})\.(0|[1-9][0-9]{0,18})")


def blob_path(blob: str, size: int) -> str:
    """Return the path of a blob's file; the blob's id must be valid."""
    return f"{BLOBS}/{blob[3:5]}/{blob}.{size}"


def blob_files(target: BackupTarget) -> Iterator[tuple[str, int, int]]:
    """Yield the blob id, the expected size and the actual size of each blob file."""
    for name, size in target.files(BLOBS):
        if match := _FILE.fullmatch(name):
            yield match[1], int(match[2]), size


def whole_blobs(target: BackupTarget) -> dict[str, int]:
    """Return the completely copied blobs in a backup target, as a map from id to size."""
    return {blob: size for blob, size, written in blob_files(target) if size == written}


def blobs_in(entries: Iterable[Sequence[str]]) -> list[str]:
    """Return the distinct ids of the blobs in a tag's entries."""
    urls = (url for entry in entries for url in entry if url.startswith(BLOB))
    return list(dict.fromkeys(map(blob_id, urls)))


class BlobLocks:
    """Locks that keep threads working on different tags from transferring the same blob at once."""

    def __init__(self) -> None:
        self._locks = [threading.Lock() for _ in range(LOCKS)]

    @contextmanager
    def hold(self, blobs: Iterable[str]) -> Iterator[None]:
        """Hold the locks of some blobs; a few blobs share each lock."""
        with ExitStack() as held:
            # All threads take their locks in the same order, which prevents a deadlock.
            for number in sorted({hash(blob) % LOCKS for blob in blobs}):
                held.enter_context(self._locks[number])
            yield


class WrongContent(PeerdiscoError):
    """The bytes of a blob do not match its id."""


def verify_blocks(blob: str, blocks: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the blocks unchanged, then raise WrongContent if they do not hash to the blob's id."""
    hashes = Chunker()
    for block in blocks:
        for _ in hashes.push(block):
            pass
        yield block
    hashes.finish()
    if hashes.chunk_list().id != blob:
        raise WrongContent(f"the bytes that were read do not match blob {blob}")


def describe_damage(target: BackupTarget, blob: str, size: int) -> str:
    """Return the error message for a blob file whose content does not match its id."""
    return (
        f"{target.name}/{blob_path(blob, size)} is damaged; delete it, and the next backup copies "
        "it again if the cluster still has it"
    )
