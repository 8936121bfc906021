"""`HostEnvironments`: who uses which environment, and which are built, kept warm or removed.

An environment is *finished* on the disk (`folders.py`), *warm* while the parent of its workers
runs, and *in use* while a job holds it or it is being prepared. One in use is never removed.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path

from peerdisco.host.environments.building import EnvironmentBuild, EnvironmentFacts, name_of
from peerdisco.host.environments.folders import Folders
from peerdisco.host.processes.task_processes import HostProcesses, kill_leftovers, mark_of
from peerdisco.machine import (
    EnvironmentsConfig,
    EnvironmentState,
    NoEnvironment,
    OnProgress,
    Prepared,
    ReadBlob,
)
from peerdisco.messages import Environment
from peerdisco.spec.disk_space import says_no_space
from peerdisco.worker.foreign.user import WorkerUser
from peerdisco_common.background import Spawn, background, set_within

logger = logging.getLogger(__name__)

CLOSE_TIMEOUT_S = 5.0
"""How long the parent of an environment's workers may take to end."""


@dataclass(slots=True)
class _Preparation:
    """One try to build or reuse an environment and start it, shared by all waiting jobs.

    Attributes:
        environment: The environment as the first waiting job asked for it, with its wheels.
        ended: Set at the end, but not on cancellation: a node that stops has not failed.
        progress: The latest line of progress, for jobs that begin to wait later.
        is_build: Whether it builds the environment, or waits for its turn to build.
    """

    environment: Environment
    task: asyncio.Future[None] = field(init=False)
    ended: asyncio.Event = field(default_factory=asyncio.Event)
    failure: str = ""
    progress: str = ""
    is_build: bool = False


@dataclass(slots=True)
class _Entry:
    """An environment that is in use or warm. The lock lets a cancelled preparation end first."""

    users: list[OnProgress] = field(default_factory=list)
    prepared: Prepared | None = None
    preparation: _Preparation | None = None
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    idle_since: float = 0.0

    @property
    def is_in_use(self) -> bool:
        return bool(self.users) or self.preparation is not None or self.lock.locked()

    def report(self, line: str) -> None:
        if self.preparation is not None:
            self.preparation.progress = line
        for on_progress in list(self.users):
            on_progress(line)


class HostEnvironments:
    """The `Environments` of the node whose data directory is `root`."""

    def __init__(
        self, root: Path, config: EnvironmentsConfig, worker_user: WorkerUser | None = None
    ) -> None:
        self._root = root
        self._config = config
        self._worker_user = worker_user
        self._folders = Folders(root, is_shared=worker_user is not None)
        self._entries: dict[str, _Entry] = {}
        self._places = asyncio.Semaphore(config.builds_max)
        self._spawn: Spawn | None = None
        self._started = asyncio.Event()
        self._changed = asyncio.Event()
        self._is_trim_due = False
        self._is_too_large = False
        """Whether the last trim stayed above the size limit because environments were in use."""
        self._is_disk_full = False

    async def run(self) -> None:
        if self._folders.home.exists():  # most nodes never get a job that brings packages
            kill_leftovers(mark_of(self._root, ""), is_prefix=True)
            await asyncio.to_thread(self._folders.recover)
            self._is_trim_due = True
        try:
            async with background() as self._spawn:
                self._started.set()
                while True:
                    self._changed.clear()
                    while self._is_trim_due:
                        await self._trim()
                    await set_within(self._changed, self._cool_idle())
        finally:
            warm = [one.prepared for one in self._entries.values() if one.prepared is not None]
            await asyncio.gather(*map(_close, warm))

    @asynccontextmanager
    async def prepare(
        self, environment: Environment, read_blob: ReadBlob, on_progress: OnProgress
    ) -> AsyncIterator[Prepared]:
        name = name_of(environment)
        await self._started.wait()
        entry = self._entries.setdefault(name, _Entry())
        if not self._folders.touch(name) and not entry.users:  # deleted from outside
            self._cool(entry)
        entry.users.append(on_progress)
        try:
            while entry.prepared is None:
                preparation = entry.preparation or self._begin(entry, environment, read_blob)
                if preparation.progress:
                    on_progress(preparation.progress)
                await preparation.ended.wait()
                # Another job may have had the same lock, but not the wheels of this one.
                if preparation.failure and preparation.environment == environment:
                    raise NoEnvironment(preparation.failure)
            yield entry.prepared
        finally:
            entry.users.remove(on_progress)
            entry.idle_since = asyncio.get_running_loop().time()
            self._folders.touch(name)
            self._make_way()
            if not entry.users and (self._is_too_large or entry.prepared is None):
                self._is_trim_due = True
            self._changed.set()

    def states(self) -> list[EnvironmentState]:
        return [
            EnvironmentState(name, entry.prepared is not None, bool(entry.users))
            for name, entry in self._entries.items()
            if entry.prepared is not None or entry.preparation is not None
        ]

    def _begin(self, entry: _Entry, environment: Environment, read_blob: ReadBlob) -> _Preparation:
        assert self._spawn is not None
        preparation = entry.preparation = _Preparation(environment)
        build = EnvironmentBuild(environment, self._folders, read_blob, entry.report)
        preparation.task = self._spawn(self._prepare(entry, preparation, build))
        return preparation

    async def _prepare(
        self, entry: _Entry, preparation: _Preparation, build: EnvironmentBuild
    ) -> None:
        try:
            async with entry.lock:
                await asyncio.to_thread(self._folders.set_up)
                contents = await build.reuse() or await self._build(preparation, build)
                processes = HostProcesses(self._root, self._worker_user, build.folder)
                await processes.prepare()
                entry.prepared = Prepared(processes, contents.python, contents.versions)
                entry.idle_since = asyncio.get_running_loop().time()
        except Exception as error:  # even a storage error or a bug must not stop the node
            is_explained = isinstance(error, NoEnvironment)
            preparation.failure = str(error) if is_explained else f"cannot install: {error}"
            self._is_disk_full |= says_no_space(preparation.failure)
            logger.warning("event=environment_failed name=%s error=%r", build.name, error)
        finally:
            self._is_trim_due |= preparation.is_build
            self._changed.set()
        if entry.preparation is preparation:
            entry.preparation = None
        preparation.ended.set()

    async def _build(self, preparation: _Preparation, build: EnvironmentBuild) -> EnvironmentFacts:
        preparation.is_build = True
        self._make_way()
        if self._places.locked():
            build.report("waiting for the environments of other jobs to be built")
        timeout_s = self._config.build_timeout_s
        try:
            async with self._places, asyncio.timeout(timeout_s) as limit:
                contents = await build.run()
        except TimeoutError:
            if not limit.expired():
                raise
            raise NoEnvironment(
                f"the environment was not built within {timeout_s:g} s; the last step was "
                f'"{preparation.progress}". Check that the node reaches its package index, or '
                "raise its setting environments.build_timeout_s"
            ) from None
        logger.info("event=environment_built name=%s python=%s", build.name, contents.python)
        return contents

    def _make_way(self) -> None:
        """Give up builds that no job wants any more, if there are too many.

        Otherwise such builds continue, or a slow node would never finish one for short jobs.
        """
        builds = [
            (entry, entry.preparation)
            for entry in self._entries.values()
            if entry.preparation is not None and entry.preparation.is_build
        ]
        unwanted = [(entry, preparation) for entry, preparation in builds if not entry.users]
        for entry, preparation in unwanted[: max(0, len(builds) - self._config.builds_max)]:
            entry.preparation = None
            preparation.task.cancel()

    def _cool_idle(self) -> float:
        """End expired or surplus idle worker parents; return the seconds until the next expiry."""
        now, config = asyncio.get_running_loop().time(), self._config
        idle = [(name, one) for name, one in self._entries.items() if not one.is_in_use]
        left_s: list[float] = []
        for name, entry in sorted(idle, key=lambda pair: -pair[1].idle_since):
            rest_s = entry.idle_since + config.warm_idle_s - now
            if entry.prepared is not None and rest_s > 0 and len(left_s) < config.warm_max:
                left_s.append(rest_s)
            else:
                self._cool(self._entries.pop(name))
        return min(left_s, default=float("inf"))

    def _cool(self, entry: _Entry) -> None:
        if entry.prepared is not None:
            assert self._spawn is not None
            self._spawn(_close(entry.prepared))
            entry.prepared = None

    async def _trim(self) -> None:
        """Remove leftovers of builds and what exceeds the limit; on a full disk, all unused."""
        size_bytes_max = 0 if self._is_disk_full else self._config.size_bytes_max
        self._is_trim_due = self._is_disk_full = False
        folders, in_use = self._folders, self._in_use()
        try:
            surplus = await asyncio.to_thread(folders.surplus, in_use, size_bytes_max)
            for name in surplus.names:
                if name not in self._in_use():  # a job may have come meanwhile
                    self._cool(self._entries.pop(name, _Entry()))
                    folders.discard(folders.of(name))
                    logger.info("event=environment_removed name=%s", name)
            is_quiet = not any(one.lock.locked() for one in self._entries.values())
            if surplus.is_over and is_quiet:  # else a trim follows the running builds
                folders.discard_downloads()
            self._is_too_large = surplus.kept_bytes > self._config.size_bytes_max or (
                surplus.is_over and not is_quiet
            )
            self._is_trim_due |= not set(in_use) <= set(self._in_use())
            await asyncio.to_thread(folders.empty_trash)
        except OSError as error:  # the next build tries again
            logger.warning("event=cleanup_failed directory=%s error=%s", folders.home, error)

    def _in_use(self) -> list[str]:
        return [name for name, entry in self._entries.items() if entry.is_in_use]


async def _close(prepared: Prepared) -> None:
    with suppress(TimeoutError):
        async with asyncio.timeout(CLOSE_TIMEOUT_S):
            await prepared.processes.close()
