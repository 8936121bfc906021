"""Keeps the files that a run's program leaves in its folder, and fetches them for a client.

The files are one blob, which the tag `run_logs.files_tag` lists. The blob consists of
`run_logs.FILES_MAGIC` and a tar archive. Nodes refuse the tag and the blob to read-only tokens.
"""

from __future__ import annotations

import os
import shutil
import stat
import tarfile
import tempfile
from collections.abc import Iterable, Iterator
from contextlib import nullcontext
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path
from typing import IO, BinaryIO, cast

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import NoCluster, PeerdiscoError, Refused, Unavailable
from peerdisco.client.leaks import list_forms
from peerdisco.client.runs.fenced_log import Interrupted
from peerdisco.client.runs.folder import list_names
from peerdisco.spec.reports import run_logs
from peerdisco_common.local_paths import is_windows
from peerdisco_common.urls import blob_id

FILES_MAX = 10_000
BYTES_MAX = 256 << 20
BLOCK_BYTES = 1 << 20
ADVICE = (
    "Write large results to a tag, an object store or a shared folder, and create scratch files "
    "with tempfile"
)


@dataclass(slots=True)
class KeptFiles:
    """Records what has become of the files that a program has left.

    Attributes:
        names: The files that are kept.
        with_secrets: The files that are dropped because they contain a secret.
        irregular: The symbolic links, pipes and sockets, which are never opened.
        error: Names the files that should have been kept, but are lost. It is usually empty.
    """

    names: list[str] = field(default_factory=list)
    with_secrets: list[str] = field(default_factory=list)
    irregular: list[str] = field(default_factory=list)
    error: str = ""

    def list_notes(self) -> Iterator[str]:
        """Yield a line for the run's output about each kind of file that is not kept."""
        if self.with_secrets:
            yield f"not kept, because they contain a secret: {list_names(self.with_secrets)}"
        if self.irregular:
            yield f"not kept, because they are not regular files: {list_names(self.irregular)}"


def keep_files(
    cluster: Cluster, run: str, folder: str, names: Iterable[str], secrets: Iterable[str]
) -> KeptFiles:
    """Store the files with these paths in `folder`, as far as the limits allow.

    Raises Interrupted if the cluster is unreachable.
    """
    kept = KeptFiles()
    try:
        with tempfile.TemporaryFile(dir=os.path.dirname(folder)) as archive:
            _write_archive(archive, folder, names, _list_forms(secrets), kept)
            if kept.names:
                _upload(cluster, run, archive)
    except (NoCluster, Unavailable) as error:
        raise Interrupted(f"cannot store the run's files: {error}") from None
    except (Refused, OSError) as error:  # A quota or a full disk would stop every restart too.
        kept.names.clear()
        kept.error = f"its files are lost, because they cannot be stored: {error}. {ADVICE}"
    return kept


def _write_archive(
    archive: IO[bytes], folder: str, names: Iterable[str], forms: list[bytes], kept: KeptFiles
) -> None:
    """Archive the smallest files first, so that a large scratch file displaces no report."""
    statuses = {name: os.lstat(os.path.join(folder, name)) for name in names}
    lost = []
    room = BYTES_MAX
    archive.write(run_logs.FILES_MAGIC)
    with tarfile.open(fileobj=archive, mode="w|") as tar:
        for name, status in sorted(statuses.items(), key=lambda item: item[1].st_size):
            path = os.path.join(folder, name)
            if not stat.S_ISREG(status.st_mode):
                kept.irregular.append(name)
            elif status.st_size > room or len(kept.names) == FILES_MAX:
                lost.append(name)
            elif _contains_any(path, name, forms):
                kept.with_secrets.append(name)
            else:
                member = tarfile.TarInfo(name)
                member.size = status.st_size
                member.mode = status.st_mode & 0o777
                with open(path, "rb") as file:
                    tar.addfile(member, file)
                kept.names.append(name)
                room -= status.st_size
    if lost:
        kept.error = (
            f"its files exceed the limit of {FILES_MAX:,} files and {BYTES_MAX >> 20} MiB, so "
            f"these are lost: {list_names(lost[::-1])}. {ADVICE}"
        )


def _list_forms(secrets: Iterable[str]) -> list[bytes]:
    """Return the byte strings by which a file would reveal one of the secrets."""
    texts = [form for secret in secrets for form in list_forms(secret)]
    return [text.encode(encoding) for text in set(texts) for encoding in ("utf-8", "utf-16-le")]


def _contains_any(path: str, name: str, forms: list[bytes]) -> bool:
    """Return True if a file's name or contents include one of the byte strings."""
    if not forms:
        return False
    overlap = max(map(len, forms))
    window = os.fsencode(name) + b"\0"
    with open(path, "rb") as file:
        while not any(form in window for form in forms):
            if not (block := file.read(BLOCK_BYTES)):
                return False
            window = window[-overlap:] + block
    return True


def _upload(cluster: Cluster, run: str, archive: IO[bytes]) -> None:
    def rewind() -> nullcontext[BinaryIO]:
        archive.seek(0)
        return nullcontext(cast("BinaryIO", archive))

    tag = run_logs.files_tag(run)
    blob = cluster.put_blob(rewind, owner=run, tag=tag)
    cluster.append(tag, [[blob.url]], owner=run, brief=True)


def fetch_files(cluster: Cluster, run: str, parent: Path) -> Path:
    """Download a run's files into a new folder in `parent`, and return that folder.

    Raises PeerdiscoError. The folder is removed if the download fails.
    """
    newest = cluster.tag(run_logs.files_tag(run)).urls[0][0]
    try:
        folder = _create_folder(parent, run.replace(":", "-") if is_windows() else run)
        try:
            with cluster.open_blob(blob_id(newest)) as blob:
                blob.read(len(run_logs.FILES_MAGIC))
                _extract(cast("IO[bytes]", blob), folder)
        except BaseException:
            shutil.rmtree(folder, ignore_errors=True)
            raise
    except (OSError, tarfile.TarError) as error:
        raise PeerdiscoError(
            f"cannot save the files of the run in {parent.absolute()}: {error}. The cluster still "
            f"has them: run `peerdisco run --attach {run}` in another folder"
        ) from None
    return folder


def _create_folder(parent: Path, name: str) -> Path:
    """Create a folder with this name, or with a number after it if the name is taken."""
    candidates = (parent / (f"{name}.{number}" if number > 1 else name) for number in count(1))
    folder = next(path for path in candidates if not os.path.lexists(path))
    folder.mkdir(parents=True)
    return folder


def _extract(archive: IO[bytes], folder: Path) -> None:
    root = folder.resolve()
    with tarfile.open(fileobj=archive, mode="r|") as tar:
        for member in tar:
            path = (root / member.name).resolve()
            source = tar.extractfile(member) if member.isreg() else None
            if source is None or not path.is_relative_to(root):
                raise tarfile.TarError(f"{member.name!r} is not a file within the run's folder")
            path.parent.mkdir(parents=True, exist_ok=True)
            mode = member.mode & 0o777 | stat.S_IRUSR
            flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | getattr(os, "O_BINARY", 0)
            with open(os.open(path, flags, mode), "wb") as target:
                shutil.copyfileobj(source, target)
