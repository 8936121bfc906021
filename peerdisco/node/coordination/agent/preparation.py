"""`Preparation`: makes this node ready for a job's tasks, or finds out why it cannot be.

If the job has its own environment, that environment is built and then kept in use. Otherwise the
job's libraries are compared with those installed on the node. The agent sends `readiness` with each
heartbeat, and the coordinator evaluates it in `scheduling/readiness.py`.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping
from typing import NoReturn

from peerdisco.machine import NoEnvironment
from peerdisco.messages import Environment, Need
from peerdisco.node.coordination.state.messages import Readiness, ReadyState, Requirements
from peerdisco.node.runner import Runner

logger = logging.getLogger(__name__)

REBUILD_PAUSE_S = 60.0
"""The minimum delay before a failed environment is built again."""
TEXT_CHARACTERS_MAX = 3000


class Preparation:
    """Prepares this node for one job, and calls `on_change` whenever `readiness` has changed.

    Attributes:
        has_news: Set when `readiness` changes for the first time.
    """

    def __init__(
        self, job: str, requirements: Requirements, runner: Runner, on_change: Callable[[], None]
    ) -> None:
        self._job = job
        self._requirements = requirements
        self._runner = runner
        self._on_change = on_change
        self._is_asked = asyncio.Event()
        self.readiness = Readiness(ReadyState.PREPARING)
        self.has_news = asyncio.Event()

    async def run(self) -> None:
        """Prepare for the job, and keep its environment, if it has one, in use until cancelled.

        A node that is retrying continues to report that it is unable. Otherwise nodes that took
        turns failing could keep a job waiting forever.
        """
        while True:
            if (environment := self._requirements.environment) is None:
                await self._compare()
            else:
                await self._build(environment)
                await asyncio.sleep(REBUILD_PAUSE_S)
            if self.readiness.state is ReadyState.READY and not self.readiness.missing:
                return
            self._is_asked.clear()
            await self._is_asked.wait()

    def ask_again(self) -> None:
        """Request another try, because missing libraries may have been installed since the last."""
        self._is_asked.set()

    async def _compare(self) -> None:
        """Set `readiness` according to which of the job's libraries are installed."""
        libraries = self._requirements.libraries
        try:
            found = await self._runner.installation.find(libraries)
        except Exception as error:
            # Report ready if the check itself fails. A missing library will then show up as an
            # error in the job's tasks.
            logger.warning("event=libraries_unknown job=%s error=%r", self._job, error)
            self._become(Readiness(ReadyState.READY))
            return
        missing = [one for one in libraries if one.need > Need.RUN and one.module not in found]
        if needed := tuple(one.module for one in missing if one.need is Need.LOAD):
            installer = self._runner.installer
            self._become(Readiness(ReadyState.UNABLE, missing=needed, installer=installer))
        else:
            modules = tuple(one.module for one in missing)
            self._become(Readiness(ReadyState.READY, "", modules, self._other_versions(found)))

    async def _build(self, environment: Environment) -> None:
        """Build the job's environment and keep it in use. This returns only if that fails."""
        try:
            await self._hold(environment)
        except NoEnvironment as error:
            self._become(Readiness(ReadyState.UNABLE, _shortened(str(error))))
        except Exception as error:
            # A bug must fail the job, not the node.
            logger.exception("event=preparation_crashed job=%s", self._job)
            self._become(Readiness(ReadyState.UNABLE, _shortened(repr(error))))

    async def _hold(self, environment: Environment) -> NoReturn:
        async with self._runner.prepare(self._job, environment, self._on_progress) as prepared:
            libraries = self._requirements.libraries
            found = {one.module: prepared.versions.get(one.name, "") for one in libraries}
            self._become(Readiness(ReadyState.READY, versions=self._other_versions(found)))
            await asyncio.get_running_loop().create_future()
        raise AssertionError("only cancelling ends that wait")

    def _on_progress(self, line: str) -> None:
        if self.readiness.state is ReadyState.PREPARING:
            self._become(Readiness(ReadyState.PREPARING, _shortened(line)))

    def _other_versions(self, found: Mapping[str, str]) -> tuple[tuple[str, str], ...]:
        """Return (module, local version) for each library whose version differs from the job's."""
        known = (one for one in self._requirements.libraries if one.version)
        pairs = ((one, found.get(one.module, "")) for one in known)
        return tuple((one.module, ours) for one, ours in pairs if ours not in ("", one.version))

    def _become(self, readiness: Readiness) -> None:
        if readiness != self.readiness:
            self.readiness = readiness
            self.has_news.set()
            self._on_change()


def _shortened(text: str) -> str:
    """Cut the middle out of a long text, because the end of an installer's output matters most."""
    half = TEXT_CHARACTERS_MAX // 2
    return text if len(text) <= TEXT_CHARACTERS_MAX else f"{text[:half]} ... {text[-half:]}"
