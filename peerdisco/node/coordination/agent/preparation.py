"""`Preparation`: makes this node ready for a job's tasks, or finds out why it cannot be.

If the job has its own environment, that environment is built and then kept in use. Otherwise the
job's libraries are compared with those installed on the node. The agent sends `readiness` with each
heartbeat, and the coordinator evaluates it in `scheduling/readiness.py`.
"""

import asyncio
import logging
from collections.abc import Callable, Mapping

from peerdisco.machine import NoEnvironment
from peerdisco.messages import Environment, Need
from peerdisco.node.coordination.state.messages import Readiness, ReadyState, Requirements
from peerdisco.node.runner import Runner

logger = logging.getLogger(__name__)

REBUILD_PAUSE_S = 60.0
"""The minimum delay before a failed environment is built again."""
TEXT_CHARACTERS_MAX = 3000


class Preparation:
    """Checks or installs the libraries and the environment that one job needs on this node.

    `on_change` is called whenever `readiness` has changed.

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
        """Check the job's libraries or build its environment on this node, until cancelled.

        A built environment is protected from deletion while this method runs.

        After a failure, the node reports that it cannot run the job until a retry succeeds. If it
        reported "preparing" during each retry, the job might wait forever instead of failing.
        """
        while True:
            environment = self._requirements.environment
            if environment is None:
                await self._check_libraries()
            else:
                await self._build(environment)
                await asyncio.sleep(REBUILD_PAUSE_S)
            if self.readiness.state is ReadyState.READY and not self.readiness.missing:
                return
            self._is_asked.clear()
            await self._is_asked.wait()

    def ask_again(self) -> None:
        """Request another check, because missing libraries may have been installed meanwhile."""
        self._is_asked.set()

    async def _check_libraries(self) -> None:
        """Set `readiness` according to which of the job's libraries are installed."""
        libraries = self._requirements.libraries
        try:
            found = await self._runner.installation.find(libraries)
        except Exception as error:
            # Report ready if the check itself fails. A missing library will then show up as an
            # error in the job's tasks.
            logger.warning("event=libraries_unknown job=%s error=%r", self._job, error)
            self._set_readiness(Readiness(ReadyState.READY))
            return
        missing = [
            library
            for library in libraries
            if library.need > Need.RUN and library.module not in found
        ]
        needed = tuple(library.module for library in missing if library.need is Need.LOAD)
        if needed:
            self._set_readiness(
                Readiness(ReadyState.UNABLE, missing=needed, installer=self._runner.installer)
            )
        else:
            modules = tuple(library.module for library in missing)
            versions = self._find_other_versions(found)
            self._set_readiness(Readiness(ReadyState.READY, missing=modules, versions=versions))

    async def _build(self, environment: Environment) -> None:
        """Build the job's Python environment, and then protect it from deletion until cancelled.

        This method returns only if the build fails.
        """
        libraries = self._requirements.libraries
        try:
            async with self._runner.prepare(self._job, environment, self._on_progress) as prepared:
                found = {
                    library.module: prepared.versions.get(library.name, "") for library in libraries
                }
                self._set_readiness(
                    Readiness(ReadyState.READY, versions=self._find_other_versions(found))
                )
                await asyncio.get_running_loop().create_future()
        except NoEnvironment as error:
            self._set_readiness(Readiness(ReadyState.UNABLE, _shorten(str(error))))
        except Exception as error:
            # A bug must fail the job, not the node.
            logger.exception("event=preparation_crashed job=%s", self._job)
            self._set_readiness(Readiness(ReadyState.UNABLE, _shorten(repr(error))))

    def _on_progress(self, line: str) -> None:
        if self.readiness.state is ReadyState.PREPARING:
            self._set_readiness(Readiness(ReadyState.PREPARING, _shorten(line)))

    def _find_other_versions(self, found: Mapping[str, str]) -> tuple[tuple[str, str], ...]:
        """Return (module, local version) for each library whose version differs from the job's."""
        known = (library for library in self._requirements.libraries if library.version)
        pairs = ((library, found.get(library.module, "")) for library in known)
        return tuple(
            (library.module, installed)
            for library, installed in pairs
            if installed not in ("", library.version)
        )

    def _set_readiness(self, readiness: Readiness) -> None:
        if readiness != self.readiness:
            self.readiness = readiness
            self.has_news.set()
            self._on_change()


def _shorten(text: str) -> str:
    """Cut the middle out of a long text, because the end of an installer's output matters most."""
    half = TEXT_CHARACTERS_MAX // 2
    return text if len(text) <= TEXT_CHARACTERS_MAX else f"{text[:half]} ... {text[-half:]}"
