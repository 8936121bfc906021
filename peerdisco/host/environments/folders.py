"""Manages the environments on disk: their layout, crash recovery and size limit.

    environments/
        built/3.13-HASH/     a virtual environment, which is valid once it has the file `finished`
        own/                 a copy of the running peerdisco, made again after each start
        cache/               uv's cache, whose files are hard-linked into the environments
        pythons/3.13/        an interpreter that uv has downloaded
        trash/               folders that await deletion, and the temporary files of builds

uv never syncs, so a power cut may leave empty files in its cache. To detect this, a build's folder
is synced before uv starts, and is marked as finished only after everything else has been synced. A
node that finds an unfinished folder at startup deletes the cache as well.

Methods that are marked "Blocks" may take long, and should run in a thread.
"""

import asyncio
import ctypes
import logging
import os
import shutil
import sys
import threading
from collections.abc import Collection
from contextlib import suppress
from importlib import metadata
from importlib.util import find_spec
from pathlib import Path
from typing import NamedTuple

from peerdisco.host.descriptors import closing_descriptor
from peerdisco.host.storage.disk import sync_directory
from peerdisco.program.modules import OURS
from peerdisco.security.private_dirs import MODE, make_private
from peerdisco.worker.foreign.user import ENTERED

logger = logging.getLogger(__name__)

FINISHED = "finished"
"""The file that marks a complete environment; its mtime is the environment's last use."""

TRIMMED_SHARE = 0.75
"""A trim shrinks the environments to this fraction of the size limit. The slack keeps trims rare,
which matters because each trim also empties uv's cache."""

_GARBAGE = "old-"
_NO_PROJECT = "# uv looks no further for the settings of a project.\n[tool.uv.workspace]\n"

type _Sizes = dict[int, int]
"""File sizes in bytes by inode number, so that hard links count once."""


class Surplus(NamedTuple):
    """The Python environments and downloads that should be deleted to free disk space.

    Attributes:
        names: The environments to remove, unfinished ones included.
        is_over: True if the size limit is exceeded, so that downloads should be removed too.
        kept_bytes: The size of the environments that stay.
    """

    names: list[str]
    is_over: bool
    kept_bytes: int


class Folders:
    """Manages the folders of jobs' Python environments, in `environments/` under `root`.

    Args:
        is_shared: True if other users may run the programs in it, as `--worker-user` requires.
    """

    def __init__(self, root: Path, *, is_shared: bool = False) -> None:
        self.root = root.absolute()
        self.home = self.root / "environments"
        self.own = self.home / "own"
        self.cache = self.home / "cache"
        self.pythons = self.home / "pythons"
        self._built = self.home / "built"
        self._trash = self.home / "trash"
        self._mode = ENTERED if is_shared else MODE
        self._setting_up = threading.Lock()
        self._is_set_up = False

    def path_of(self, name: str) -> Path:
        return self._built / name

    def scratch(self, name: str) -> Path:
        """Return the folder for the temporary files of an environment's build."""
        return self._trash / name

    def touch(self, name: str) -> bool:
        """Mark a Python environment as just used, and return True if it is usable.

        It is usable if its build has finished and its interpreter exists.
        """
        with suppress(OSError):
            os.utime(self.path_of(name) / FINISHED)
        return (self.path_of(name) / FINISHED).exists() and (
            self.path_of(name) / "bin/python"
        ).exists()

    def recover(self) -> None:
        """Delete downloads that may be corrupt because the node crashed during a build.

        This call blocks.
        """
        try:
            if any(not (folder / FINISHED).exists() for folder in self._built.glob("*")):
                self.discard_downloads()
                sync_directory(self.home)  # the next trim deletes the unfinished folder
        except OSError as error:
            logger.warning("event=cleanup_failed directory=%s error=%s", self.home, error)
        shutil.rmtree(self._trash, ignore_errors=True)

    def set_up(self) -> None:
        """Create the folders for Python environments, and copy peerdisco there for their use.

        Anything that already exists is kept. This call blocks.
        """
        with self._setting_up:
            if self._is_set_up and self.own.exists():
                return
            self._is_set_up = False
            for folder in (self.home, self._built, self.pythons):
                make_private(folder)
                with suppress(OSError):  # some file systems have no modes
                    folder.chmod(self._mode)
            (self.home / "pyproject.toml").write_text(_NO_PROJECT)
            sync_directory(self.root)
            sync_directory(self.home)
            shutil.rmtree(self.own, ignore_errors=True)
            _copy_peerdisco(self.own)
            self._is_set_up = True

    async def begin(self, name: str) -> None:
        """Create empty folders for building the environment `name`, replacing an older build."""
        self.discard(self.path_of(name))
        self.discard(self.scratch(name))
        self.path_of(name).mkdir()
        # The files in these folders may contain the URL of an index.
        for private in (self.scratch(name), self.cache):
            make_private(private)
        await asyncio.to_thread(sync_directory, self._built)

    async def finish(self, name: str) -> None:
        """Sync the newly built Python environment `name` to disk, and then mark it as complete."""
        await asyncio.to_thread(_sync_file_system, self.home)
        # Not in a thread, which might outlive a cancelled build and mark the next one.
        (self.path_of(name) / FINISHED).touch()
        await asyncio.to_thread(sync_directory, self.path_of(name))

    def surplus(self, in_use: Collection[str], size_bytes_max: int) -> Surplus:
        """Choose which Python environments to delete, never those `in_use`. This call blocks.

        Unfinished environments are always chosen. If the total size exceeds `size_bytes_max`, the
        least recently used environments are chosen too.
        """
        unused = [folder.name for folder in self._built.glob("*") if folder.name not in in_use]
        used_at = {name: _read_mtime(self.path_of(name) / FINISHED) for name in unused}
        finished = [name for name in unused if used_at[name]]
        unfinished = [name for name in unused if not used_at[name]]
        if unfinished:
            # Once these folders are gone, nothing would tell `recover` that the cache is unsynced.
            _sync_file_system(self.home)
        kept: _Sizes = {}
        for name in in_use:
            kept |= self._measure_environment(name)
        everything = dict(kept)
        evictable: list[str] = []
        for name in sorted(finished, key=used_at.__getitem__, reverse=True):
            everything |= self._measure_environment(name)
            if sum(everything.values()) > TRIMMED_SHARE * size_bytes_max:
                evictable.append(name)
            else:
                kept = dict(everything)
        everything |= _measure_tree(self.cache) | _measure_tree(self.pythons)
        is_over = sum(everything.values()) > size_bytes_max
        return Surplus(
            names=unfinished + evictable if is_over else unfinished,
            is_over=is_over,
            kept_bytes=sum(kept.values()),
        )

    def discard(self, folder: Path) -> None:
        """Move a folder to the trash atomically, or delete it in place if that fails."""
        if folder.exists():
            try:
                make_private(self._trash)
                folder.rename(self._trash / f"{_GARBAGE}{os.urandom(8).hex()}")
            except OSError:  # even a rename may need space
                (folder / FINISHED).unlink(missing_ok=True)
                shutil.rmtree(folder)

    def discard_downloads(self) -> None:
        """Discard uv's cache and the unused interpreters. Call this only while no build runs."""
        self.discard(self.cache)
        self._discard_pythons()

    def empty_trash(self) -> None:
        """Delete the folders that were moved to the trash. This call blocks."""
        if garbage := list(self._trash.glob(f"{_GARBAGE}*")):
            for folder in (self._built, self.pythons, self.home):  # a crash must not undo a discard
                sync_directory(folder)
            for folder in garbage:
                shutil.rmtree(folder, ignore_errors=True)

    def _discard_pythons(self) -> None:
        for python in list(self.pythons.glob("*")):
            if not any(self._built.glob(f"{python.name}-*/{FINISHED}")):
                self.discard(python)

    def _measure_environment(self, name: str) -> _Sizes:
        """Return the file sizes of an environment, and of its interpreter if uv downloaded it."""
        python_version = name.partition("-")[0]
        return _measure_tree(self.path_of(name)) | _measure_tree(self.pythons / python_version)


def _copy_peerdisco(target: Path) -> None:
    """Copy peerdisco's packages and metadata to `target`, without any other installed package.

    Links would not work, because another Python version must write its own byte code, and the
    installation may be read-only. The C extension uses the stable ABI, so it suits every version.
    """
    target.mkdir(exist_ok=True)
    for name in OURS:
        spec = find_spec(name)
        if spec is not None and spec.origin:
            _copy_files(Path(spec.origin).parent, target / name)
    with suppress(metadata.PackageNotFoundError):  # peerdisco may run without being installed
        distribution = metadata.distribution("peerdisco")
        info = target / f"peerdisco-{distribution.version}.dist-info"
        info.mkdir()
        (info / "METADATA").write_text(distribution.read_text("METADATA") or "", encoding="utf-8")
        schemes = distribution.entry_points.select(group="fsspec.specs")
        lines = "".join(f"{scheme.name} = {scheme.value}\n" for scheme in schemes)
        (info / "entry_points.txt").write_text(f"[fsspec.specs]\n{lines}")


def _copy_files(source: Path, target: Path) -> None:
    """Copy a directory tree with its modification times, but without its permissions.

    Keeping the times keeps Python's cached byte code valid.
    """
    for folder, _, files in os.walk(source):
        target_folder = target / os.path.relpath(folder, source)
        target_folder.mkdir(exist_ok=True)
        for name in files:
            file = os.path.join(folder, name)
            with suppress(FileNotFoundError, PermissionError):  # another process writes byte code
                status = os.stat(file)
                shutil.copyfile(file, target_folder / name)
                os.utime(target_folder / name, ns=(status.st_atime_ns, status.st_mtime_ns))


def _measure_tree(root: Path) -> _Sizes:
    sizes: _Sizes = {}
    for folder, _, files in os.walk(root):
        for name in (".", *files):
            with suppress(OSError):  # a build or a task has removed the file
                status = os.lstat(os.path.join(folder, name))
                sizes[status.st_ino] = status.st_blocks * 512
    return sizes


def _read_mtime(file: Path) -> int:
    try:
        return file.stat().st_mtime_ns
    except FileNotFoundError:
        return 0


def _sync_file_system(folder: Path) -> None:
    """Flush the whole file system that contains `folder`, instead of each file separately.

    For a Python environment, this saves about 10,000 fsync calls.
    """
    if sys.platform != "linux":
        os.sync()
        return
    with closing_descriptor(os.open(folder, os.O_RDONLY | os.O_CLOEXEC)) as descriptor:
        if ctypes.CDLL(None, use_errno=True).syncfs(descriptor):
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
