"""Finds out which libraries this node's workers can import.

The daemon cannot check this in its own process. Its `sys.path` differs from that of the workers,
and import hooks are set up only when an interpreter starts. It therefore runs a short script
(`program/distributions.py`) in the workers' environment. The result is cached until one of the
searched folders changes.
"""

import asyncio
import json
import platform
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from peerdisco.host.processes.variables import worker_variables
from peerdisco.messages import Library
from peerdisco.program import distributions
from peerdisco_common.bounded import BoundedDict

LOOKUPS_MAX = 256
LOOKUP_TIMEOUT_S = 20.0


class _Lookup(NamedTuple):
    """The cached result of looking up installed libraries.

    It includes a marker for each searched folder, which changes when that folder changes.
    """

    versions: dict[str, str]
    stamps: dict[str, int]

    def is_current(self) -> bool:
        return all(distributions.stamp_of(path) == stamp for path, stamp in self.stamps.items())


class HostInstallation:
    """Reports which libraries are installed on the node whose data directory is `root`."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._lookups: BoundedDict[tuple[str, ...], _Lookup] = BoundedDict(LOOKUPS_MAX)
        self._lock = asyncio.Lock()
        """Serializes lookups, so that tasks with the same question share one process."""

    async def find(self, libraries: Sequence[Library]) -> Mapping[str, str]:
        return await self._look_up("modules", libraries)

    async def versions(self, libraries: Sequence[Library]) -> Mapping[str, str]:
        versions = await self._look_up("requirements", libraries)
        return {"python": platform.python_version(), **versions}

    async def _look_up(self, question: str, libraries: Sequence[Library]) -> dict[str, str]:
        if not libraries:
            return {}
        key = (question, *(library.module for library in libraries))
        cached = self._lookups.use(key)
        async with asyncio.timeout(LOOKUP_TIMEOUT_S):
            if cached is not None and await asyncio.to_thread(cached.is_current):
                return cached.versions
            async with self._lock:
                # Another task may have refreshed the entry while this task waited for the lock.
                lookup = self._lookups.get(key)
                if lookup is None or lookup is cached:
                    lookup = await self._run_script(key)
                    self._lookups[key] = lookup
                return lookup.versions

    async def _run_script(self, arguments: Sequence[str]) -> _Lookup:
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-P", distributions.__file__, *arguments),
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
            cwd=self._root,
            env=worker_variables(),
        )
        try:
            printed, _ = await process.communicate()
        except BaseException:
            with suppress(ProcessLookupError):
                process.kill()
            await process.wait()
            raise
        lines = printed.decode(errors="replace").splitlines() or [""]
        for line in reversed(lines):  # a `sitecustomize` may print, too
            if line.startswith("[{"):
                with suppress(ValueError, TypeError):
                    return _Lookup(*json.loads(line))
        raise OSError(f"cannot look up the installed libraries: {lines[-1]}")
