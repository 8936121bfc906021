"""Tracks which jobs use which environment, and decides what to build, keep warm and remove.

An environment can be in several of these states at once:

- It is *finished* when it is complete on disk (`folders.py`).
- It is *warm* while the parent process from which its workers are forked is running.
- It is *in use* while a job holds it or it is being prepared. It is then never removed.
"""

import asyncio
import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path

import msgspec

from peerdisco.host.environments.building import (
    EnvironmentBuild,
    EnvironmentFacts,
    environment_name,
)
from peerdisco.host.environments.folders import Folders
from peerdisco.host.processes.leftovers import kill_leftovers, process_marker
from peerdisco.host.processes.task_processes import HostProcesses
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
"""How long to wait for the parent process of an environment's workers to exit."""


@dataclass(slots=True)
class _Preparation:
    """One attempt to make a Python environment ready for workers, shared by all waiting jobs.

    Attributes:
        environment: The request of the job that started the attempt, including that job's wheels.
        ended: Set on success or failure. It is not set on cancellation, so that a node's shutdown
            does not look like a failed build.
        progress: The latest progress message, for jobs that start waiting later.
        is_build: True if the environment is being built, or is queued for building.
    """

    environment: Environment
    task: asyncio.Future[None] = field(init=False)
    ended: asyncio.Event = field(default_factory=asyncio.Event)
    failure: str = ""
    progress: str = ""
    is_build: bool = False


class _Entry(msgspec.Struct):
    """The state of a Python environment that is in use, or is ready to fork workers.

    Attributes:
        users: The progress callback of each job that uses or awaits the environment.
        prepared: Set while the environment's parent process, which forks the workers, is running.
        lock: Makes a new preparation wait until a cancelled one has cleaned up.
    """

    users: list[OnProgress] = msgspec.field(default_factory=list)
    prepared: Prepared | None = None
    preparation: _Preparation | None = None
    lock: asyncio.Lock = msgspec.field(default_factory=asyncio.Lock)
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
    """Builds and caches jobs' Python environments in the node's data directory `root`.

    Builds and workers run at `niceness`, because both execute the code of a job's packages.
    """

    def __init__(
        self,
        root: Path,
        config: EnvironmentsConfig,
        worker_user: WorkerUser | None = None,
        *,
        niceness: int = 0,
    ) -> None:
        self._niceness = niceness
        self._root = root
        self._config = config
        self._worker_user = worker_user
        self._folders = Folders(root, is_shared=worker_user is not None)
        self._entries: dict[str, _Entry] = {}
        self._build_slots = asyncio.Semaphore(config.builds_max)
        self._spawn: Spawn | None = None
        self._started = asyncio.Event()
        self._changed = asyncio.Event()
        self._is_trim_due = False
        self._is_too_large = False
        """True if the last trim could not reach the size limit because environments were in use."""
        self._is_disk_full = False

    async def run(self) -> None:
        if self._folders.home.exists():  # most nodes never get a job that brings packages
            kill_leftovers(process_marker(self._root, ""), is_prefix=True)
            await asyncio.to_thread(self._folders.recover)
            self._is_trim_due = True
        try:
            async with background() as self._spawn:
                self._started.set()
                while True:
                    self._changed.clear()
                    while self._is_trim_due:
                        await self._trim()
                    await set_within(self._changed, self._stop_idle_parents())
        finally:
            entries = self._entries.values()
            warm = [entry.prepared for entry in entries if entry.prepared is not None]
            await asyncio.gather(*map(_close, warm))

    @asynccontextmanager
    async def prepare(
        self, environment: Environment, read_blob: ReadBlob, on_progress: OnProgress
    ) -> AsyncIterator[Prepared]:
        name = environment_name(environment)
        await self._started.wait()
        entry = self._entries.setdefault(name, _Entry())
        is_on_disk = self._folders.touch(name)
        if not is_on_disk and not entry.users:  # somebody may have deleted a warm environment
            self._stop_parent(entry)
        entry.users.append(on_progress)
        try:
            while entry.prepared is None:
                preparation = entry.preparation or self._begin(entry, environment, read_blob)
                if preparation.progress:
                    on_progress(preparation.progress)
                await preparation.ended.wait()
                # If another job's request failed, try again: its wheels may differ from this job's.
                if preparation.failure and preparation.environment == environment:
                    raise NoEnvironment(preparation.failure)
            yield entry.prepared
        finally:
            entry.users.remove(on_progress)
            entry.idle_since = asyncio.get_running_loop().time()
            self._folders.touch(name)
            self._cancel_unwanted_builds()
            if not entry.users and (self._is_too_large or entry.prepared is None):
                self._is_trim_due = True
            self._changed.set()

    def states(self) -> list[EnvironmentState]:
        return [
            EnvironmentState(
                name=name, is_ready=entry.prepared is not None, is_in_use=bool(entry.users)
            )
            for name, entry in self._entries.items()
            if entry.prepared is not None or entry.preparation is not None
        ]

    def _begin(self, entry: _Entry, environment: Environment, read_blob: ReadBlob) -> _Preparation:
        assert self._spawn is not None
        preparation = _Preparation(environment)
        entry.preparation = preparation
        build = EnvironmentBuild(
            environment, self._folders, read_blob, entry.report, self._niceness
        )
        preparation.task = self._spawn(self._prepare(entry, preparation, build))
        return preparation

    async def _prepare(
        self, entry: _Entry, preparation: _Preparation, build: EnvironmentBuild
    ) -> None:
        try:
            async with entry.lock:
                await asyncio.to_thread(self._folders.set_up)
                facts = await build.reuse() or await self._build(preparation, build)
                processes = HostProcesses(
                    self._root, self._worker_user, build.folder, niceness=self._niceness
                )
                await processes.prepare()
                entry.prepared = Prepared(processes, facts.python, facts.versions)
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
        self._cancel_unwanted_builds()
        if self._build_slots.locked():
            build.report("waiting for the environments of other jobs to be built")
        timeout_s = self._config.build_timeout_s
        try:
            async with self._build_slots, asyncio.timeout(timeout_s) as limit:
                facts = await build.run()
        except TimeoutError:
            if not limit.expired():
                raise
            raise NoEnvironment(
                f"the environment was not built within {timeout_s:g} s; the last step was "
                f'"{preparation.progress}". Check that the node reaches its package index, or '
                "raise its setting environments.build_timeout_s"
            ) from None
        logger.info("event=environment_built name=%s python=%s", build.name, facts.python)
        return facts

    def _cancel_unwanted_builds(self) -> None:
        """Cancel environment builds that no job is waiting for, if there are too many builds.

        Up to `builds_max` builds continue even without a waiting job. Otherwise a slow node would
        never finish an environment for jobs that end quickly.
        """
        builds = [
            (entry, entry.preparation)
            for entry in self._entries.values()
            if entry.preparation is not None and entry.preparation.is_build
        ]
        unwanted = [(entry, preparation) for entry, preparation in builds if not entry.users]
        excess = max(0, len(builds) - self._config.builds_max)
        for entry, preparation in unwanted[:excess]:
            entry.preparation = None
            preparation.task.cancel()

    def _stop_idle_parents(self) -> float:
        """Stop the preloaded processes that fork workers for Python environments no longer in use.

        A process is stopped if it has been idle too long, or if more than `warm_max` are idle.
        Returns the seconds until the next one must be stopped, which may be infinite.
        """
        now = asyncio.get_running_loop().time()
        idle = [(name, entry) for name, entry in self._entries.items() if not entry.is_in_use]
        kept_for_s: list[float] = []
        for name, entry in sorted(idle, key=lambda pair: -pair[1].idle_since):
            remaining_s = entry.idle_since + self._config.warm_idle_s - now
            has_room = len(kept_for_s) < self._config.warm_max
            if entry.prepared is not None and remaining_s > 0 and has_room:
                kept_for_s.append(remaining_s)
            else:
                self._stop_parent(self._entries.pop(name))
        return min(kept_for_s, default=float("inf"))

    def _stop_parent(self, entry: _Entry) -> None:
        if entry.prepared is not None:
            assert self._spawn is not None
            self._spawn(_close(entry.prepared))
            entry.prepared = None

    async def _trim(self) -> None:
        """Delete partly built Python environments, and unused ones that exceed the disk limit.

        If a build found the disk full, all unused environments are removed.
        """
        size_bytes_max = 0 if self._is_disk_full else self._config.size_bytes_max
        self._is_trim_due = False
        self._is_disk_full = False
        folders = self._folders
        in_use_at_start = self._names_in_use()
        try:
            surplus = await asyncio.to_thread(folders.surplus, in_use_at_start, size_bytes_max)
            for name in surplus.names:
                if name not in self._names_in_use():  # a job may have requested it meanwhile
                    self._stop_parent(self._entries.pop(name, _Entry()))
                    folders.discard(folders.path_of(name))
                    logger.info("event=environment_removed name=%s", name)
            is_preparing = any(entry.lock.locked() for entry in self._entries.values())
            # A running build needs the downloads. Another trim follows when it ends.
            if surplus.is_over and not is_preparing:
                folders.discard_downloads()
            self._is_too_large = surplus.kept_bytes > self._config.size_bytes_max or (
                surplus.is_over and is_preparing
            )
            # An environment that was released meanwhile has not been considered for removal.
            if not set(in_use_at_start) <= set(self._names_in_use()):
                self._is_trim_due = True
            await asyncio.to_thread(folders.empty_trash)
        except OSError as error:  # the next build tries again
            logger.warning("event=cleanup_failed directory=%s error=%s", folders.home, error)

    def _names_in_use(self) -> list[str]:
        return [name for name, entry in self._entries.items() if entry.is_in_use]


async def _close(prepared: Prepared) -> None:
    with suppress(TimeoutError):
        async with asyncio.timeout(CLOSE_TIMEOUT_S):
            await prepared.processes.close()
