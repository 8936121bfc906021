"""Reads and writes a backup's manifest, `backups/ID.jsonl.gz`.

The first line describes the backup, and each further line describes a tag. A backup exists once its
manifest does. Anyone who can write to the target can forge a manifest, so only the validated ids
and sizes of blobs ever become part of a path.
"""

import gzip
import re
import secrets
import zlib
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from functools import partial
from itertools import chain
from typing import IO, Annotated

import msgspec

from peerdisco.client.backup.blob_files import blobs_in
from peerdisco.client.backup.folders import MANIFESTS, BackupTarget
from peerdisco.client.errors import BadInput, PeerdiscoError
from peerdisco.client.storage.sources import COPY_BYTES

FORMAT = 1
SUFFIX = ".jsonl.gz"
LINE_BYTES_MAX = 2 << 30
GZIP_LEVEL = 1
_ID = re.compile(r"[0-9]{8}T[0-9]{6}\.[0-9]{3}Z-[0-9a-f]{4}")

_BlobId = Annotated[str, msgspec.Meta(pattern=r"\Ab3-[0-9a-f]{64}\Z")]
_Count = Annotated[int, msgspec.Meta(ge=0)]
_TagName = Annotated[str, msgspec.Meta(pattern=r"\A[A-Za-z0-9_\-@:]{1,511}\Z")]
_Entry = Annotated[tuple[str, ...], msgspec.Meta(min_length=1)]


class Backup(msgspec.Struct, frozen=True, kw_only=True):
    """The description of a backup, which is stored in the first line of its manifest.

    Attributes:
        id: The name, which begins with the time of its start in UTC.
        patterns: The patterns that selected its tags; empty for all tags.
        exclude: The patterns that were left out.
        bytes: The total size of the tags' blobs, counting each blob once.
        problems: Why a tag is missing or lacks data, by tag name; empty if the backup is complete.
        cluster: The id of the cluster that was backed up; empty in backups of release 0.3.0.
        order: A sort key, greater than that of every backup in the target when this one was
            completed.
    """

    format: int = FORMAT
    id: str
    patterns: tuple[str, ...] = ()
    exclude: tuple[str, ...] = ()
    tags: _Count
    bytes: _Count
    problems: dict[str, str] = {}
    cluster: str = ""
    order: tuple[str, _Count] | None = None

    @property
    def series(self) -> tuple[frozenset[str], frozenset[str]]:
        """A key that groups the backups that were made with the same tag patterns.

        Within such a series, a newer backup supersedes an older one.
        """
        return frozenset(self.patterns), frozenset(self.exclude)

    @property
    def selection(self) -> str:
        """The backup's patterns, as on a command line."""
        return " ".join(
            [*(self.patterns or ["*"]), *(f"--exclude {pattern}" for pattern in self.exclude)]
        )


class SavedTag(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A version of a tag as saved in a backup, without tokens. `blobs` maps blob ids to sizes."""

    name: _TagName
    version: int
    urls: tuple[_Entry, ...]
    blobs: dict[_BlobId, _Count]
    attributes: dict[str, str] = {}
    owner: str = ""
    read_protected: bool = False
    write_protected: bool = False


class _Version(msgspec.Struct):
    format: int


class Damaged(PeerdiscoError):
    """A manifest cannot be read."""


def new_id() -> str:
    """Return a unique id for a backup that starts now."""
    return f"{datetime.now(UTC):%Y%m%dT%H%M%S.%f}"[:-3] + f"Z-{secrets.token_hex(2)}"


def start_of(backup: str) -> datetime:
    """Return the start time that is encoded in a backup's id."""
    return datetime.fromisoformat(backup.partition("-")[0])


def manifest_path(backup: str) -> str:
    """Return the path of a backup's manifest."""
    return f"{MANIFESTS}/{backup}{SUFFIX}"


def backup_ids(target: BackupTarget) -> list[str]:
    """Return the sorted ids of the backups in a target."""
    names = (name for name, _ in target.files(MANIFESTS) if name.endswith(SUFFIX))
    return sorted(filter(_ID.fullmatch, (name.removesuffix(SUFFIX) for name in names)))


def choose(target: BackupTarget, prefix: str) -> str:
    """Return the only backup id that starts with a prefix.

    Raises BadInput if none or several do.
    """
    if not (ids := backup_ids(target)):
        raise BadInput(f"{target.name} has no backups")
    matches = [backup for backup in ids if prefix and backup.startswith(prefix)]
    if len(matches) != 1:
        raise BadInput(
            f"{target.name} has {'several backups' if matches else 'no backup'} whose id begins "
            f"with {prefix!r}; see `peerdisco backup list`"
        )
    return matches[0]


class ManifestWriter:
    """Builds a manifest by collecting tags in a temporary file, which the caller must close."""

    def __init__(self, spool: IO[bytes]) -> None:
        self._spool = spool
        self._compressor = zlib.compressobj(GZIP_LEVEL, wbits=31)

    def add(self, tag: SavedTag) -> None:
        """Add a tag to the manifest. Its blobs must already be in the target."""
        self._spool.write(self._compressor.compress(msgspec.json.encode(tag) + b"\n"))

    def write(self, target: BackupTarget, backup: Backup) -> None:
        """Write the manifest to the target, which commits the backup."""
        self._spool.write(self._compressor.flush())
        self._spool.seek(0)
        head = gzip.compress(msgspec.json.encode(backup) + b"\n")  # gzip files can be joined
        rest = iter(partial(self._spool.read, COPY_BYTES), b"")
        target.write(manifest_path(backup.id), chain([head], rest))


class Manifest:
    """Reads the manifest of a backup, which lists the saved tags.

    The methods raise Damaged if the manifest cannot be read, and Missing if it was removed.
    """

    def __init__(self, target: BackupTarget, backup: str) -> None:
        self._target = target
        self._id = backup

    def backup(self) -> Backup:
        """Read the description of the backup from the manifest's first line."""
        with self._lines() as lines:
            return self._head(next(lines, b""))

    def tags(self) -> Iterator[SavedTag]:
        """Yield the saved tags.

        A damaged manifest may raise an error only after the last tag has been yielded.
        """
        with self._lines() as lines:
            remaining = self._head(next(lines, b"")).tags
            for line in lines:
                tag = msgspec.json.decode(line, type=SavedTag)
                if tag.blobs.keys() != set(blobs_in(tag.urls)):
                    raise ValueError(f"the blobs of tag {tag.name} do not match its entries")
                remaining -= 1
                yield tag
            if remaining:
                raise ValueError(
                    "the backup's header lists a different number of tags than the backup contains"
                )

    def _head(self, line: bytes) -> Backup:
        if msgspec.json.decode(line, type=_Version).format != FORMAT:
            raise Damaged(f"backup {self._id} was made by a newer release: upgrade peerdisco")
        return msgspec.structs.replace(msgspec.json.decode(line, type=Backup), id=self._id)

    @contextmanager
    def _lines(self) -> Iterator[Iterator[bytes]]:
        path = manifest_path(self._id)
        try:
            with self._target.open(path) as file, gzip.GzipFile(fileobj=file) as text:
                yield iter(partial(text.readline, LINE_BYTES_MAX), b"")
        except (gzip.BadGzipFile, EOFError, zlib.error, ValueError, msgspec.MsgspecError) as error:
            raise Damaged(
                f"{self._target.name}/{path} is damaged ({error}); choose another backup, and "
                f"remove this one with `peerdisco backup prune TARGET {self._id}`"
            ) from error
