"""`HostInstallation`: the libraries that this node's workers can import.

The daemon's own `sys.path` is not theirs, and import hooks are set up when an interpreter starts.
So a short process looks them up (`program/distributions.py`), in the workers' environment. Its
result is kept until one of the folders that it has searched changes.
"""

from __future__ import annotations

import asyncio
import json
import platform
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from peerdisco.host.processes.task_processes import worker_variables
from peerdisco.messages import Library
from peerdisco.program import distributions
from peerdisco_common.bounded import BoundedDict

LOOKUPS_MAX = 256
LOOKUP_TIMEOUT_S = 20.0


class _Lookup(NamedTuple):
    versions: dict[str, str]
    stamps: dict[str, int]

    def is_current(self) -> bool:
        return all(distributions.stamp_of(path) == known for path, known in self.stamps.items())


class HostInstallation:
    """The `Installation` of the node whose data directory is `root`."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._lookups: BoundedDict[tuple[str, ...], _Lookup] = BoundedDict(LOOKUPS_MAX)
        self._asking = asyncio.Lock()
        """Lets one lookup run at a time: many tasks may ask the same at once."""

    async def find(self, libraries: Sequence[Library]) -> Mapping[str, str]:
        return await self._ask("modules", libraries)

    async def versions(self, libraries: Sequence[Library]) -> Mapping[str, str]:
        return {"python": platform.python_version(), **await self._ask("requirements", libraries)}

    async def _ask(self, question: str, libraries: Sequence[Library]) -> dict[str, str]:
        if not libraries:
            return {}
        key = (question, *(one.module for one in libraries))
        known = self._lookups.use(key)
        async with asyncio.timeout(LOOKUP_TIMEOUT_S):
            if known is not None and await asyncio.to_thread(known.is_current):
                return known.versions
            async with self._asking:
                if (lookup := self._lookups.get(key)) is None or lookup is known:
                    lookup = self._lookups[key] = await self._look_up(key)
                return lookup.versions

    async def _look_up(self, arguments: Sequence[str]) -> _Lookup:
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
