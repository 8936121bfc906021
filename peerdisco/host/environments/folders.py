"""The folders of a node's environments: their layout, crash recovery and size limit.

    environments/
        built/3.13-HASH/     a virtual environment; it counts only if it has the file `finished`
        own/                 peerdisco as this node runs it, copied anew after each start
        cache/               uv's; its files are hard links to those of the environments
        pythons/3.13/        an interpreter that uv has downloaded
        trash/               what is being deleted, and the temporary files of builds

uv syncs nothing, so a power cut may leave its cache with empty files. Therefore the folder of a
build is there from before uv starts until all is synced, and a node that finds an unfinished one
when it starts deletes the cache, too. Methods that take long are marked "Blocks".
"""

from __future__ import annotations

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

from peerdisco.host.storage.disk import sync_directory
from peerdisco.program.modules import OURS
from peerdisco.security.private_dirs import MODE, make_private
from peerdisco.worker.foreign.user import ENTERED

logger = logging.getLogger(__name__)

FINISHED = "finished"
"""The file that marks a complete environment; its mtime is the environment's last use."""

TRIMMED_SHARE = 0.75
"""A trim leaves this share of the size limit. It empties the cache, so it should be rare."""

_GARBAGE = "old-"
_NO_PROJECT = "# uv looks no further for the settings of a project.\n[tool.uv.workspace]\n"

_Sizes = dict[int, int]
"""The bytes of files by their inodes, so that hard links count once."""


class Surplus(NamedTuple):
    """What a trim should remove.

    Attributes:
        names: The environments to remove, unfinished ones included.
        is_over: Whether the size limit is exceeded, so that the downloads should be removed too.
        kept_bytes: The size of the environments that stay.
    """

    names: list[str]
    is_over: bool
    kept_bytes: int


class Folders:
    """The folders below a data directory. If `is_shared`, other users may run what is in them."""

    def __init__(self, root: Path, *, is_shared: bool = False) -> None:
        self.root = root.absolute()
        self.home = self.root / "environments"
        self.own, self.cache, self.pythons, self._built, self._trash = (
            self.home / name for name in ("own", "cache", "pythons", "built", "trash")
        )
        self._mode = ENTERED if is_shared else MODE
        self._setting_up = threading.Lock()
        self._is_set_up = False

    def of(self, name: str) -> Path:
        return self._built / name

    def scratch(self, name: str) -> Path:
        """The folder for the temporary files of an environment's build."""
        return self._trash / name

    def touch(self, name: str) -> bool:
        """Record a use of an environment; return whether it is finished and has its interpreter."""
        with suppress(OSError):
            os.utime(self.of(name) / FINISHED)
        return (self.of(name) / FINISHED).exists() and (self.of(name) / "bin/python").exists()

    def recover(self) -> None:
        """Delete what an earlier run of the node has left half done. Blocks."""
        try:
            if any(not (one / FINISHED).exists() for one in self._built.glob("*")):
                self.discard(self.cache)
                self._discard_pythons()
                sync_directory(self.home)  # the next trim deletes the unfinished folder
        except OSError as error:
            logger.warning("event=cleanup_failed directory=%s error=%s", self.home, error)
        shutil.rmtree(self._trash, ignore_errors=True)

    def set_up(self) -> None:
        """Make the folders, and copy the running peerdisco, unless that is done. Blocks."""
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
        """Make the empty folders of a build."""
        self.discard(self.of(name))
        self.discard(self.scratch(name))
        self.of(name).mkdir()
        for private in (self.scratch(name), self.cache):  # these files may have the URL of an index
            make_private(private)
        await asyncio.to_thread(sync_directory, self._built)

    async def finish(self, name: str) -> None:
        """Sync a build to disk, and only then mark it as finished."""
        await asyncio.to_thread(_sync_file_system, self.home)
        # Not in a thread, which might outlive a cancelled build and mark the next one.
        (self.of(name) / FINISHED).touch()
        await asyncio.to_thread(sync_directory, self.of(name))

    def surplus(self, in_use: Collection[str], size_bytes_max: int) -> Surplus:
        """Choose the environments to remove: unfinished and least recently used ones. Blocks."""
        others = [one.name for one in self._built.glob("*") if one.name not in in_use]
        used_at = {name: at for name in others if (at := _changed_at(self.of(name) / FINISHED))}
        unfinished = [name for name in others if name not in used_at]
        if unfinished:
            _sync_file_system(self.home)
        kept: _Sizes = {}
        for name in in_use:
            kept |= self._sizes_of(name)
        everything, beyond = dict(kept), list[str]()
        for name in sorted(used_at, key=used_at.__getitem__, reverse=True):
            everything |= self._sizes_of(name)
            if sum(everything.values()) > TRIMMED_SHARE * size_bytes_max:
                beyond.append(name)
            else:
                kept = dict(everything)
        everything |= _sizes(self.cache) | _sizes(self.pythons)
        is_over = sum(everything.values()) > size_bytes_max
        return Surplus(unfinished + (beyond if is_over else []), is_over, sum(kept.values()))

    def discard(self, folder: Path) -> None:
        """Move a folder to the trash in one step, if it exists."""
        if folder.exists():
            try:
                make_private(self._trash)
                folder.rename(self._trash / f"{_GARBAGE}{os.urandom(8).hex()}")
            except OSError:  # even a rename may need space
                (folder / FINISHED).unlink(missing_ok=True)
                shutil.rmtree(folder)

    def discard_downloads(self) -> None:
        """Discard the cache, and interpreters without an environment. No build may be running."""
        self.discard(self.cache)
        self._discard_pythons()

    def empty_trash(self) -> None:
        """Delete the discarded folders. Blocks."""
        if garbage := list(self._trash.glob(f"{_GARBAGE}*")):
            for folder in (self._built, self.pythons, self.home):  # a crash must not undo a discard
                sync_directory(folder)
            for folder in garbage:
                shutil.rmtree(folder, ignore_errors=True)

    def _discard_pythons(self) -> None:
        for python in list(self.pythons.glob("*")):
            if not any(self._built.glob(f"{python.name}-*/{FINISHED}")):
                self.discard(python)

    def _sizes_of(self, name: str) -> _Sizes:
        return _sizes(self.of(name)) | _sizes(self.pythons / name.partition("-")[0])


def _copy_peerdisco(target: Path) -> None:
    """Copy our packages, and none of their neighbours.

    Links would not do: another Python needs a place for its byte code, and the installation may
    be read-only. The compiled module has the stable ABI, so it serves every Python.
    """
    target.mkdir(exist_ok=True)
    for name in OURS:
        if (spec := find_spec(name)) is not None and spec.origin:
            _copy_files(Path(spec.origin).parent, target / name)
    with suppress(metadata.PackageNotFoundError):  # it runs without having been installed
        ours = metadata.distribution("peerdisco")
        (info := target / f"peerdisco-{ours.version}.dist-info").mkdir()
        (info / "METADATA").write_text(ours.read_text("METADATA") or "", encoding="utf-8")
        schemes = ours.entry_points.select(group="fsspec.specs")
        lines = "".join(f"{one.name} = {one.value}\n" for one in schemes)
        (info / "entry_points.txt").write_text(f"[fsspec.specs]\n{lines}")


def _copy_files(source: Path, target: Path) -> None:
    """Copy files with their times, so that byte code stays valid, but without their modes."""
    for folder, _, files in os.walk(source):
        (copy := target / os.path.relpath(folder, source)).mkdir(exist_ok=True)
        for name in files:
            with suppress(FileNotFoundError, PermissionError):  # another process writes byte code
                status = os.stat(file := os.path.join(folder, name))
                shutil.copyfile(file, copy / name)
                os.utime(copy / name, ns=(status.st_atime_ns, status.st_mtime_ns))


def _sizes(top: Path) -> _Sizes:
    sizes: _Sizes = {}
    for folder, _, files in os.walk(top):
        for name in (".", *files):
            with suppress(OSError):  # a build or a task has removed it
                status = os.lstat(os.path.join(folder, name))
                sizes[status.st_ino] = status.st_blocks * 512
    return sizes


def _changed_at(file: Path) -> int:
    try:
        return file.stat().st_mtime_ns
    except FileNotFoundError:
        return 0


def _sync_file_system(folder: Path) -> None:
    """Sync a whole file system: one call instead of some 10,000. Raises OSError."""
    if sys.platform != "linux":
        os.sync()
        return
    descriptor = os.open(folder, os.O_RDONLY | os.O_CLOEXEC)
    try:
        if ctypes.CDLL(None, use_errno=True).syncfs(descriptor):
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    finally:
        os.close(descriptor)
