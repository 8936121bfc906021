"""Makes one environment with uv, and checks that this node's workers can run in it.

It is a virtual environment with the packages of the lock, and a `.pth` file that names the copy of
the running peerdisco. So its programs can import peerdisco, and an upgrade needs no rebuild.
"""

from __future__ import annotations

import asyncio
import hashlib
import os
import platform
import re
import sys
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

import msgspec

from peerdisco.host import uv
from peerdisco.host.environments.folders import Folders
from peerdisco.host.environments.interpreters import find_python
from peerdisco.host.environments.own_libraries import copy_missing, libraries_of_workers
from peerdisco.host.environments.programs import Ended, run_program, shown
from peerdisco.host.processes.task_processes import mark_of, worker_variables
from peerdisco.jobpack import PYTHON
from peerdisco.machine import NoEnvironment, OnProgress, ReadBlob
from peerdisco.messages import Environment, Wheel
from peerdisco.program.minimum_versions import outdated
from peerdisco.spec.disk_space import check_space, says_no_space
from peerdisco_common.plural import plural
from peerdisco_common.urls import blob_id

CHECK_TIMEOUT_S = 120.0
"""A finished environment is rebuilt if checking it takes longer than this."""

INTERFERING = re.compile(
    r"VIRTUAL_ENV|CONDA_PREFIX|PYTHON(PATH|HOME|PYCACHEPREFIX|OPTIMIZE)|UV_(CONSTRAINT|OVERRIDE"
    r"|EXCLUDE|PYTHON|SYSTEM_PYTHON|PROJECT|WORKING_DIR|NO_CACHE|NO_VERIFY_HASHES|VENV_.*)"
)
"""Variables of the node that would change what is installed, or where."""

_MINOR = re.compile(r"3\.\d{1,2}")
_PIN = re.compile(
    r"(?!peerdisco==)[a-z0-9][a-z0-9-]*==[\w.!+-]+( ; [^#\\]+?)?( --hash=sha256:[0-9a-f]{64})+"
)
_WHEEL = re.compile(r"\w[\w.!+]*(-[\w.!+]+){4,5}\.whl")
_PROGRESS = re.compile(r"\s*(Downloading|Building|Prepared|Installed|Bytecode compiled) ")

_CHECK = """
import json, platform, re, sys
import peerdisco.worker.__main__
from importlib.metadata import distributions
versions = {re.sub(r"[-_.]+", "-", one.name).lower(): one.version for one in distributions()}
print("\\n" + json.dumps({
    "python": platform.python_version(),
    "versions": {name: one for name, one in versions.items() if name != "peerdisco"},
    "loaded": [name for name in sys.modules if "." not in name],
    "peerdisco": peerdisco.__file__,
}))
"""


class EnvironmentFacts(msgspec.Struct, frozen=True):
    """What an environment has, as its interpreter has reported it.

    Attributes:
        python: The full version.
        versions: The versions of its distributions, by their normalised names.
        loaded: The packages that a worker imports when it starts.
        peerdisco: The file from which it has imported peerdisco.
    """

    python: str
    versions: dict[str, str]
    loaded: list[str]
    peerdisco: str


def name_of(environment: Environment) -> str:
    """The name of an environment's folder. Raises NoEnvironment for an invalid request."""
    if not _MINOR.fullmatch(environment.python):
        raise NoEnvironment(f"invalid Python version {environment.python!r:.40}: expected 3.N")
    content = environment.lock + " ".join(environment.unasked)
    return f"{environment.python}-{hashlib.sha256(content.encode()).hexdigest()[:32]}"


class EnvironmentBuild:
    """Builds or reuses one environment. Its methods raise NoEnvironment and OSError."""

    def __init__(
        self, environment: Environment, folders: Folders, read_blob: ReadBlob, report: OnProgress
    ) -> None:
        self.name = name_of(environment)
        self.folder = folders.of(self.name)
        self.report = report
        self._environment = environment
        self._folders = folders
        self._scratch = folders.scratch(self.name)
        self._python = self.folder / "bin/python"
        self._site = self.folder / f"lib/python{environment.python}/site-packages"
        self._downloads = folders.pythons / environment.python
        self._read_blob = read_blob

    async def reuse(self) -> EnvironmentFacts | None:
        """Check the finished environment on disk; return its facts, or None if it is unusable."""
        if self._folders.touch(self.name):
            with suppress(NoEnvironment, TimeoutError):
                async with asyncio.timeout(CHECK_TIMEOUT_S):
                    return await self._check()
        return None

    async def run(self) -> EnvironmentFacts:
        pins = self._pins()
        if uv.find_uv() is None:
            raise NoEnvironment(uv.MISSING)
        self.report(
            f"building an environment of Python {self._environment.python} with "
            f"{plural(len(pins), 'package')}"
        )
        await self._folders.begin(self.name)
        try:
            self._settings = await asyncio.to_thread(uv.Settings, self._scratch)
            await self._create(await self._interpreter())
            wheels = [wheel for wheel in self._environment.wheels if _may_fit(wheel)]
            await self._fetch(wheels)
            names = {re.sub(r"[_.]+", "-", one.name.partition("-")[0]).lower() for one in wheels}
            brought = [pin for pin in pins if pin.partition("==")[0] in names]
            if self._environment.is_complete:
                brought = pins
            await self._install(brought, is_offline=True)
            own = await asyncio.to_thread(libraries_of_workers, self._environment.python)
            spared = own.keys() & self._environment.unasked
            rest = [pin for pin in pins if pin.partition("==")[0] not in spared]
            await self._install([pin for pin in rest if pin not in brought], is_offline=False)
            await asyncio.to_thread(copy_missing, own, self._site)
            contents = await self._check()
            await self._folders.finish(self.name)
            return contents
        finally:
            with suppress(OSError):  # the node's next start removes any leftovers
                self._folders.discard(self._scratch)

    def _pins(self) -> list[str]:
        """Return the lock's lines, checked: anything but a pin could name an index or peerdisco."""
        pins = self._environment.lock.splitlines()
        for pin in pins:
            if not _PIN.fullmatch(pin):
                raise NoEnvironment(
                    f"invalid line in the job's lock: {shown(pin)!r:.100}; expected "
                    "NAME==VERSION with hashes, of another package than peerdisco"
                )
        for wheel in self._environment.wheels:
            if not _WHEEL.fullmatch(wheel.name):
                raise NoEnvironment(f"invalid name of a wheel: {wheel.name!r:.100}")
        return pins

    async def _interpreter(self) -> str:
        minor = self._environment.python
        if found := await find_python(minor, self._downloads):
            return found
        self.report(f"downloading Python {minor}")
        ended = await self._uv("python", "install", "--no-bin", f"cpython@{minor}")
        if found := await find_python(minor, self._downloads):
            return found
        raise NoEnvironment(
            f"Python {minor} is not installed, and uv cannot download it. Install it (not a "
            f"free-threaded build) so that python{minor} is on the node's PATH, or set "
            f"UV_PYTHON_INSTALL_MIRROR for the node. uv said:\n{ended.last_words}"
        )

    async def _create(self, interpreter: str) -> None:
        options = ("--no-project", "--relocatable", "--python", interpreter)
        ended = await self._uv("venv", *options, self.folder, is_offline=True)
        if ended.status:
            raise NoEnvironment(f"uv cannot create an environment:\n{ended.last_words}")
        own = os.path.relpath(self._folders.own, self._site)  # noqa: ASYNC240 - it reads nothing
        (self._site / "peerdisco.pth").write_text(f"{own}\n")

    async def _fetch(self, wheels: list[Wheel]) -> None:
        if wheels:
            self.report(f"fetching {plural(len(wheels), 'wheel')} from DDFS")
        for wheel in wheels:
            try:
                with await asyncio.to_thread((self._scratch / wheel.name).open, "wb") as file:
                    check_space(file.fileno(), wheel.size)
                    async with self._read_blob(blob_id(wheel.url)) as pieces:
                        async for piece in pieces:
                            await asyncio.to_thread(file.write, piece)
            except Exception as error:
                raise NoEnvironment(f"cannot fetch {wheel.name} from DDFS: {error}") from error

    async def _install(self, pins: Iterable[str], *, is_offline: bool) -> None:
        if not (lock := "".join(f"{pin}\n" for pin in pins)):
            return
        (file := self._scratch / "lock.txt").write_text(lock)
        words = ["pip", "install", "--python", str(self._python), "--requirements", str(file)]
        words += ["--no-deps", "--require-hashes", "--compile-bytecode", "--link-mode", "hardlink"]
        local = ["--no-index", "--find-links", str(self._scratch)]
        while True:  # each retry leaves out one unreachable index
            options = local if is_offline else self._settings.options
            ended = await self._uv(*words, *options, is_offline=is_offline)
            site = ended.status and self._settings.skip_unreachable("\n".join(ended.lines))
            if not site:
                break
            self.report(f"uv cannot reach {site}, and goes on without it")
        if not ended.status:
            return
        if says_no_space(ended.last_words):
            where = f"into {self._folders.home}; free some space there"
        elif is_offline:
            where = f"from the job's wheels on {sys.platform} {platform.machine()}"
        else:
            where = "from the node's package index; with wheels=True the job brings them"
        raise NoEnvironment(f"cannot install the packages {where}. uv said:\n{ended.last_words}")

    async def _check(self) -> EnvironmentFacts:
        """Import the worker's modules in the environment, compiling them, and return its facts."""
        variables = worker_variables(self.folder) | mark_of(self._folders.root, "build")
        variables.pop("PYTHONDONTWRITEBYTECODE", None)
        ended = await run_program([self._python, "-P", "-c", _CHECK], self.folder, variables)
        advice = "Submit the job with the release of peerdisco that the node has"
        if self._environment.python != PYTHON and "msgspec==" not in self._environment.lock:
            advice = f"The node has what workers need only for Python {PYTHON}: name an index"
        reports = [line for line in ended.lines if line.startswith('{"python"')]
        if ended.status or not reports:
            problem = Ended(ended.status, ended.lines[-1:]).last_words
            raise NoEnvironment(f"workers cannot start in the environment: {problem}. {advice}")
        contents = msgspec.json.decode(reports[-1], type=EnvironmentFacts)
        if not (self._folders.own / "peerdisco/__init__.py").samefile(contents.peerdisco):
            raise NoEnvironment("one of the job's packages has a module peerdisco; leave it out")
        needed = {name: one for name, one in contents.versions.items() if name in contents.loaded}
        for name, least, installed in outdated(needed.get):
            raise NoEnvironment(
                f"workers need {name} {least} or later; the environment has {installed}. {advice}"
            )
        return contents

    async def _uv(self, *arguments: str | Path, is_offline: bool = False) -> Ended:
        """Run uv. Unless `is_offline`, with the node's settings for its indexes."""

        def on_line(line: str) -> None:
            if _PROGRESS.match(line):
                self.report(f"uv: {shown(line.strip())}")

        variables = {
            name: value
            for name, value in self._settings.variables.items()
            if not (INTERFERING.fullmatch(name) or (is_offline and name.startswith("UV_")))
        }
        variables |= mark_of(self._folders.root, "build")
        variables |= {
            "UV_CACHE_DIR": str(self._folders.cache),
            "UV_PYTHON_INSTALL_DIR": str(self._downloads),
            "UV_NO_WRAP": "1",  # credentials can be masked only in an unbroken URL
            "TMPDIR": str(self._scratch),
        }
        options = ["--color", "never", *(["--offline", "--no-config"] if is_offline else [])]
        command = [uv.find_uv() or "uv", *options, *arguments]
        return await run_program(command, self._folders.home, variables, on_line)


def _may_fit(wheel: Wheel) -> bool:
    """False for a wheel of another system or processor. Among the others, uv chooses."""
    tag, machine = wheel.name.removesuffix(".whl").rpartition("-")[2], platform.machine()
    system = "macosx" if sys.platform == "darwin" else sys.platform
    return tag == "any" or (system in tag and (machine in tag or "universal" in tag))
