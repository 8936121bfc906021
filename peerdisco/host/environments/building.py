"""Builds one environment with uv, and checks that this node's workers can run in it.

The result is a virtual environment with the packages of the job's lock. peerdisco itself is not
installed there. Instead, a `.pth` file points to a copy of the running peerdisco, so that upgrading
the node does not require rebuilding its environments.
"""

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
from peerdisco.host.environments.programs import ProgramResult, redact, run_program
from peerdisco.host.processes.leftovers import process_marker
from peerdisco.host.processes.variables import worker_variables
from peerdisco.jobpack import PYTHON, explain_retired, is_retired
from peerdisco.machine import NoEnvironment, OnProgress, ReadBlob
from peerdisco.messages import Environment, Wheel
from peerdisco.program.minimum_versions import find_outdated
from peerdisco.spec.disk_space import check_space, says_no_space
from peerdisco_common.plural import plural
from peerdisco_common.urls import blob_id

CHECK_TIMEOUT_S = 120.0
"""A finished environment is rebuilt if checking it takes longer than this."""

INTERFERING = re.compile(
    r"VIRTUAL_ENV|CONDA_PREFIX|PYTHON(PATH|HOME|PYCACHEPREFIX|OPTIMIZE)|UV_(CONSTRAINT|OVERRIDE"
    r"|EXCLUDE|PYTHON|SYSTEM_PYTHON|PROJECT|WORKING_DIR|NO_CACHE|NO_VERIFY_HASHES|VENV_.*)"
)
"""Matches the node's environment variables that would change what uv installs, or where."""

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
versions = {re.sub(r"[-_.]+", "-", dist.name).lower(): dist.version for dist in distributions()}
print("\\n" + json.dumps({
    "python": platform.python_version(),
    "versions": {name: version for name, version in versions.items() if name != "peerdisco"},
    "loaded": [name for name in sys.modules if "." not in name],
    "peerdisco": peerdisco.__file__,
}))
"""


class EnvironmentFacts(msgspec.Struct, frozen=True):
    """The Python version and packages of a job's environment, as its interpreter reports them.

    Attributes:
        python: The full Python version, such as `3.13.1`.
        versions: The versions of the installed distributions, by normalized name.
        loaded: The top-level modules that a worker imports when it starts.
        peerdisco: The path of the `peerdisco/__init__.py` that was imported.
    """

    python: str
    versions: dict[str, str]
    loaded: list[str]
    peerdisco: str


def environment_name(environment: Environment) -> str:
    """Return the name of an environment's folder: its Python version and a hash of its packages.

    Raises NoEnvironment if the Python version is malformed or too old.
    """
    if not _MINOR.fullmatch(environment.python):
        raise NoEnvironment(f"invalid Python version {environment.python!r:.40}: expected 3.N")
    if is_retired(environment.python):
        raise NoEnvironment(explain_retired(environment.python))
    content = environment.lock + " ".join(environment.unasked)
    return f"{environment.python}-{hashlib.sha256(content.encode()).hexdigest()[:32]}"


class EnvironmentBuild:
    """Builds or reuses one Python environment. Its methods raise NoEnvironment and OSError."""

    def __init__(
        self,
        environment: Environment,
        folders: Folders,
        read_blob: ReadBlob,
        report: OnProgress,
        niceness: int,
    ) -> None:
        self.name = environment_name(environment)
        self.folder = folders.path_of(self.name)
        self.report = report
        self._environment = environment
        self._folders = folders
        self._scratch = folders.scratch(self.name)
        self._python = self.folder / "bin/python"
        self._site = self.folder / f"lib/python{environment.python}/site-packages"
        self._downloads = folders.pythons / environment.python
        self._read_blob = read_blob
        self._niceness = niceness

    async def reuse(self) -> EnvironmentFacts | None:
        """Check a previously built Python environment, and return its installed versions.

        Returns None if the environment is unusable.
        """
        if self._folders.touch(self.name):
            with suppress(NoEnvironment, TimeoutError):
                async with asyncio.timeout(CHECK_TIMEOUT_S):
                    return await self._check()
        return None

    async def run(self) -> EnvironmentFacts:
        """Build the environment from scratch, check it, and mark it as finished on disk."""
        pins = self._validate_pins()
        if uv.find_uv() is None:
            raise NoEnvironment(uv.MISSING)
        self.report(
            f"building an environment of Python {self._environment.python} with "
            f"{plural(len(pins), 'package')}"
        )
        await self._folders.begin(self.name)
        try:
            self._settings = await asyncio.to_thread(uv.Settings, self._scratch)
            await self._create_venv(await self._find_or_download_python())
            await self._install_packages(pins)
            facts = await self._check()
            await self._folders.finish(self.name)
            return facts
        finally:
            with suppress(OSError):  # the node's next start removes any leftovers
                self._folders.discard(self._scratch)

    def _validate_pins(self) -> list[str]:
        """Validate the requested packages, and return the lines of their lock file.

        Each line must name one package with an exact version. Any other kind of line could add a
        package index or replace peerdisco.
        """
        pins = self._environment.lock.splitlines()
        for pin in pins:
            if not _PIN.fullmatch(pin):
                raise NoEnvironment(
                    f"invalid line in the job's lock: {redact(pin)!r:.100}; expected "
                    "NAME==VERSION with hashes, for a package other than peerdisco"
                )
        for wheel in self._environment.wheels:
            if not _WHEEL.fullmatch(wheel.name):
                raise NoEnvironment(f"invalid name of a wheel: {wheel.name!r:.100}")
        return pins

    async def _find_or_download_python(self) -> str:
        minor = self._environment.python
        if path := await find_python(minor, self._downloads):
            return path
        self.report(f"downloading Python {minor}")
        result = await self._run_uv("python", "install", "--no-bin", f"cpython@{minor}")
        if path := await find_python(minor, self._downloads):
            return path
        raise NoEnvironment(
            f"Python {minor} is not installed, and uv cannot download it. Install it (not a "
            f"free-threaded build) so that python{minor} is on the node's PATH, or set "
            f"UV_PYTHON_INSTALL_MIRROR for the node. To move a schedule to the nodes' Python, run "
            f"`peerdisco schedule relock`. uv said:\n{result.error_text}"
        )

    async def _create_venv(self, interpreter: str) -> None:
        options = ("--no-project", "--relocatable", "--python", interpreter)
        result = await self._run_uv("venv", *options, self.folder, is_offline=True)
        if result.status:
            raise NoEnvironment(f"uv cannot create an environment:\n{result.error_text}")
        path = os.path.relpath(self._folders.own, self._site)  # noqa: ASYNC240 - it reads nothing
        (self._site / "peerdisco.pth").write_text(f"{path}\n")

    async def _install_packages(self, pins: list[str]) -> None:
        """Install the required packages into the new Python environment.

        They come from the job's own wheels, then from the package index, and then from the node's
        own installation.
        """
        wheels = [wheel for wheel in self._environment.wheels if _is_for_this_platform(wheel)]
        await self._fetch(wheels)
        wheel_packages = set(map(_package_of_wheel, wheels))
        if self._environment.is_complete:
            from_wheels = pins
        else:
            from_wheels = [pin for pin in pins if _package_of_pin(pin) in wheel_packages]
        await self._install(from_wheels, is_offline=True)

        node_libraries = await asyncio.to_thread(libraries_of_workers, self._environment.python)
        from_node = node_libraries.keys() & self._environment.unasked
        from_index = [
            pin for pin in pins if _package_of_pin(pin) not in from_node and pin not in from_wheels
        ]
        await self._install(from_index, is_offline=False)
        await asyncio.to_thread(copy_missing, node_libraries, self._site)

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
        lock = "".join(f"{pin}\n" for pin in pins)
        if not lock:
            return
        lock_file = self._scratch / "lock.txt"
        lock_file.write_text(lock)
        command = [
            *("pip", "install", "--python", str(self._python), "--requirements", str(lock_file)),
            *("--no-deps", "--require-hashes", "--compile-bytecode", "--link-mode", "hardlink"),
        ]
        offline_options = ["--no-index", "--find-links", str(self._scratch)]
        while True:  # each retry leaves out one unreachable index
            options = offline_options if is_offline else self._settings.options
            result = await self._run_uv(*command, *options, is_offline=is_offline)
            if not result.status:
                return
            skipped_host = self._settings.skip_unreachable("\n".join(result.lines))
            if not skipped_host:
                break
            self.report(f"uv cannot reach {skipped_host}, and continues without it")
        if says_no_space(result.error_text):
            where = f"into {self._folders.home}; free some space there"
        elif is_offline:
            where = f"from the job's wheels on {sys.platform} {platform.machine()}"
        else:
            where = (
                "from the node's package index; pass wheels=True to send the packages with the job"
            )
        raise NoEnvironment(f"cannot install the packages {where}. uv said:\n{result.error_text}")

    async def _check(self) -> EnvironmentFacts:
        """Check that a worker can start in the new environment, and return the installed versions.

        As a side effect, this compiles the worker's modules to byte code.
        """
        variables = worker_variables(self.folder) | process_marker(self._folders.root, "build")
        variables.pop("PYTHONDONTWRITEBYTECODE", None)
        result = await run_program(
            [self._python, "-P", "-c", _CHECK], self.folder, variables, niceness=self._niceness
        )
        advice = "Submit the job with the release of peerdisco that the node has"
        if self._environment.python != PYTHON and "msgspec==" not in self._environment.lock:
            advice = (
                f"The node has the libraries that workers need only for Python {PYTHON}: "
                "configure a package index"
            )
        reports = [line for line in result.lines if line.startswith('{"python"')]
        if result.status or not reports:
            problem = result._replace(lines=result.lines[-1:]).error_text
            raise NoEnvironment(f"workers cannot start in the environment: {problem}. {advice}")
        facts = msgspec.json.decode(reports[-1], type=EnvironmentFacts)
        if not (self._folders.own / "peerdisco/__init__.py").samefile(facts.peerdisco):
            raise NoEnvironment(
                "one of the job's packages contains a module named peerdisco; leave that package "
                "out"
            )
        needed = {name: version for name, version in facts.versions.items() if name in facts.loaded}
        for name, minimum, installed in find_outdated(needed.get):
            raise NoEnvironment(
                f"workers need {name} {minimum} or later; the environment has {installed}. {advice}"
            )
        return facts

    async def _run_uv(self, *arguments: str | Path, is_offline: bool = False) -> ProgramResult:
        """Run uv with the node's index settings, or without any configuration if `is_offline`."""

        def on_line(line: str) -> None:
            if _PROGRESS.match(line):
                self.report(f"uv: {redact(line.strip())}")

        variables = {
            name: value
            for name, value in self._settings.variables.items()
            if not (INTERFERING.fullmatch(name) or (is_offline and name.startswith("UV_")))
        }
        variables |= process_marker(self._folders.root, "build")
        variables |= {
            "UV_CACHE_DIR": str(self._folders.cache),
            "UV_PYTHON_INSTALL_DIR": str(self._downloads),
            "UV_NO_WRAP": "1",  # credentials can be masked only in an unbroken URL
            "TMPDIR": str(self._scratch),
        }
        options = ["--color", "never"]
        if is_offline:
            options += ["--offline", "--no-config"]
        command = [uv.find_uv() or "uv", *options, *arguments]
        return await run_program(
            command, self._folders.home, variables, on_line, niceness=self._niceness
        )


def _package_of_pin(pin: str) -> str:
    return pin.partition("==")[0]


def _package_of_wheel(wheel: Wheel) -> str:
    return re.sub(r"[_.]+", "-", wheel.name.partition("-")[0]).lower()


def _is_for_this_platform(wheel: Wheel) -> bool:
    """Return True if the wheel matches this operating system and CPU. uv checks everything else."""
    tag = wheel.name.removesuffix(".whl").rpartition("-")[2]
    system = "macosx" if sys.platform == "darwin" else sys.platform
    return tag == "any" or (system in tag and (platform.machine() in tag or "universal" in tag))
