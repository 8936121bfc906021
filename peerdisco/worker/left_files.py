"""Finds and archives the files that a function or a run's program leaves in its temporary folder.

An archive consists of `run_logs.FILES_MAGIC` and a tar archive. Nodes refuse such a blob to
read-only tokens. Next: `peerdisco/client/jobs/kept_files.py`, which fetches the files.
"""

import os
import stat
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from hashlib import blake2b
from pathlib import Path
from typing import IO

from peerdisco.spec.reports.masking import list_forms
from peerdisco.spec.reports.run_logs import (
    FILES_BYTES_MAX,
    FILES_LIMIT,
    FILES_MAGIC,
    FILES_MAX,
    IS_CONTINUED,
)

BLOCK_BYTES = 1 << 20
NAMES_SHOWN_MAX = 5


@dataclass(slots=True)
class KeptFiles:
    """Records what has become of the files that were left in a folder.

    Attributes:
        names: The files that are kept.
        size: The number of bytes that were archived.
        with_secrets: The files that are dropped because they contain a secret.
        irregular: The symbolic links, pipes and sockets, which are never opened.
        error: Names the files that should have been kept, but are lost. It is usually empty.
        spans: The offset and the size of each kept file's data in the archive.
    """

    names: list[str] = field(default_factory=list)
    size: int = 0
    with_secrets: list[str] = field(default_factory=list)
    irregular: list[str] = field(default_factory=list)
    error: str = ""
    spans: list[tuple[int, int]] = field(default_factory=list)

    def list_notes(self) -> Iterator[str]:
        """Yield a line about each kind of file that is not kept."""
        if self.with_secrets:
            yield f"not kept, because they contain a secret: {list_names(self.with_secrets)}"
        if self.irregular:
            yield f"not kept, because they are not regular files: {list_names(self.irregular)}"


class FolderWatch:
    """Remembers the state of a folder's files, to find those that are written later.

    The paths that begin with `ignored` belong to peerdisco.

    Attributes:
        archived: The size and the digest that each file had when it was last archived.
    """

    def __init__(self, folder: str | Path, ignored: str) -> None:
        self._folder = str(folder)
        self._ignored = ignored
        self._known = set(self._list_files())
        self.archived: dict[str, tuple[int, bytes]] = {}

    @contextmanager
    def ignoring(self) -> Iterator[None]:
        """Accept the files that the `with` block writes, such as a downloaded model."""
        before = set(self._list_files())
        yield
        self._known |= set(self._list_files()) - before

    def take_written_files(self) -> list[str]:
        """Return the relative paths of the files that were written since the last call."""
        before = self._known
        self._known = set(self._list_files())
        return sorted(name for name, *_ in self._known - before)

    def write_archive(
        self, archive: IO[bytes], names: Iterable[str], secrets: Iterable[str]
    ) -> KeptFiles:
        """Archive the smallest files first, so that a large scratch file displaces no report.

        If there are too many files, those with the rarest suffixes come first, for the same reason.

        If a file has only grown since the last archive, as a log does, only its new end is stored.
        """
        import tarfile  # Most tasks leave no files.

        texts = [form for secret in secrets for form in list_forms(secret)]
        forms = [text.encode(encoding) for text in texts for encoding in ("utf-8", "utf-16-le")]
        statuses = {name: Path(self._folder, name).lstat() for name in names}
        kinds = {name: os.path.splitext(name)[1] for name in statuses}
        counts = Counter(kinds.values() if len(kinds) > FILES_MAX else ())
        order = sorted(statuses, key=lambda name: (counts[kinds[name]], statuses[name].st_size))
        kept = KeptFiles()
        lost = []
        archive.write(FILES_MAGIC)
        with tarfile.open(fileobj=archive, mode="w|") as tar:
            for name in order:
                path, status = Path(self._folder, name), statuses[name]
                if not stat.S_ISREG(status.st_mode):
                    kept.irregular.append(name)
                elif kept.size + status.st_size > FILES_BYTES_MAX or len(kept.names) == FILES_MAX:
                    lost.append(name)
                elif _contains_any(path, name, forms):
                    kept.with_secrets.append(name)
                else:
                    size, digest = self.archived.get(name, (0, b""))
                    start = size if _hash_start(path, size) == digest else 0
                    member = tarfile.TarInfo(name)
                    member.size = status.st_size - start
                    member.mode = status.st_mode & 0o777
                    member.pax_headers = {IS_CONTINUED: "1"} if start else {}
                    with path.open("rb") as file:
                        file.seek(start)
                        tar.addfile(member, file)
                    self.archived[name] = status.st_size, _hash_start(path, status.st_size)
                    kept.names.append(name)
                    padded = member.size + -member.size % tarfile.BLOCKSIZE
                    kept.spans.append((len(FILES_MAGIC) + tar.offset - padded, member.size))
                    kept.size += member.size
        if lost:
            kept.error = f"{FILES_LIMIT}, so these are lost: {list_names(lost[::-1])}"
        return kept

    def _list_files(self) -> Iterator[tuple[str, int, int, int]]:
        for parent, folders, names in os.walk(self._folder):
            folders[:] = [name for name in folders if name != "__pycache__"]
            links = (name for name in folders if os.path.islink(os.path.join(parent, name)))
            for name in (*names, *links):
                path = os.path.join(parent, name)
                relative = path[len(self._folder) + 1 :]
                with suppress(OSError):  # Another thread may have removed the file.
                    status = os.lstat(path)
                    if not relative.startswith(self._ignored):
                        yield relative, status.st_size, status.st_mtime_ns, status.st_ino


def _hash_start(path: Path, size: int) -> bytes:
    digest = blake2b()
    with path.open("rb") as file:
        for start in range(0, size, BLOCK_BYTES):
            digest.update(file.read(min(BLOCK_BYTES, size - start)))
    return digest.digest()


def _contains_any(path: Path, name: str, forms: list[bytes]) -> bool:
    """Return True if a file's name or contents include one of the byte strings."""
    if not forms:
        return False
    overlap = max(map(len, forms))
    window = os.fsencode(name) + b"\0"
    with path.open("rb") as file:
        while not any(form in window for form in forms):
            if not (block := file.read(BLOCK_BYTES)):
                return False
            window = window[-overlap:] + block
    return True


def list_names(names: Sequence[str]) -> str:
    """Join the first few names for a message, and count the others."""
    shown = ", ".join(names[:NAMES_SHOWN_MAX]).encode(errors="backslashreplace").decode()
    others = len(names) - NAMES_SHOWN_MAX
    return f"{shown} and {others:,} more" if others > 0 else shown
