"""The agent that performs a deployment's steps on the target host.

`ssh.py` sends this file's source to the host's own Python, so it must run on Python 3.9 with only
the standard library. Each line of standard input is a JSON call of a `HostAgent` method. Everything
that the agent installs is in one directory:

    pythons/3.14    a link to the Python that the agent has installed, if the host had none
    builds/NAME/    a virtual environment; it is usable once it has the file `complete`
    current         a link to the build that runs
    state.json      the last setup that has worked, and the ids of its node and cluster
    environment     the node's variables, in a syntax that sh and systemd read alike
    join, key       a join token, and the key with which the node deploys to others
    running, log    a background process's lock file, which holds its pid, and its output
"""

from __future__ import annotations

import fcntl
import glob
import hashlib
import json
import os
import platform
import pwd
import re
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import tarfile
import tempfile
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import IO, Any

BOOT = "import sys; i = sys.stdin.buffer; exec(i.read(int(i.readline())))"
"""The Python command that reads a length and then the agent's source, and runs the source."""
MARK = b"peerdisco-agent "
"""The prefix of the agent's replies, which distinguishes them from the output of login scripts."""
UNIT = "peerdisco.service"
ACCOUNT = "peerdisco"  # This must match units.py.
SYSTEM_DATA = "/var/lib/peerdisco"
SYSTEM_LINK = "/usr/local/bin/peerdisco"
USER_LINK = "~/.local/bin/peerdisco"
VARIABLES = "environment"
FIRST_BOOT = "/etc/peerdisco/first-boot"  # This must match deploy/cloud-init/node.yaml.
NEEDRESTART = "/etc/needrestart/conf.d/peerdisco.conf"
PYTHONS = ("3.14", "3.15")
"""The versions on which peerdisco runs."""

LOCK_TIMEOUT_S = 60.0
START_TIMEOUT_S = 300.0
STOP_TIMEOUT_S = 90.0
PROGRAM_TIMEOUT_S = 1800.0
POLL_S = 0.2
LINES_MAX = 8
LOG_BYTES_MAX = 10 << 20
"""A node's log that is larger than this is renamed to `log.old` when the node starts."""

_CHECK = """
import importlib, sys
for name in sys.argv[1:]:
    importlib.import_module(name)
print(importlib.import_module("peerdisco.native").missing)
"""

_DESCRIBE_PYTHON = """
import compression.zstd, sqlite3, ssl, sys, venv
assert sys.implementation.name == "cpython" and "t" not in sys.abiflags
print("%d.%d" % sys.version_info[:2], sys.executable)
"""
"""Prints a suitable interpreter's version and path. A build of CPython may lack these modules."""

_EXEMPTION = r"""# From `peerdisco deploy`: a restart would interrupt the node's tasks.
$nrconf{override_rc}{qr(^peerdisco\.service$)} = 0;
"""

_VARIABLE = re.compile(
    r"""(?:export +)?([A-Za-z_]\w*)=((?:[^ '"\\$`]|'[^']*'|"[^"\\$`]*")*)(?: +#.*)?""", re.ASCII
)

Json = dict[str, Any]


class StepFailed(Exception):
    """A step has failed on this host; the message says what to do."""


class HostAgent:
    """Performs deployment steps on this host. Call `choose` and `survey` before the others."""

    def __init__(self) -> None:
        self._root = Path()
        self._service = ""
        self._state: Json = {}
        self._python = ""

    def choose(
        self, service: str, directory: str, python: str, version: str, places: list[str]
    ) -> Json:
        """Choose the kind of service, the directory and the Python, and report if root is needed.

        Unless `python` names an interpreter, a deployed node keeps its Python if that is still
        supported. Otherwise, `places` are searched, first for `version`.
        """
        if directory:
            user_root = system_root = Path(directory).expanduser().absolute()
            candidates = [user_root]
        else:
            user_root = Path("~/.local/share/peerdisco").expanduser()
            system_root = Path("/opt/peerdisco")
            candidates = [user_root, system_root, *_linked_roots()]
        old_root = next((root for root in candidates if (root / "state.json").exists()), None)
        earlier_python = ""
        if old_root is not None:
            state = _load_state(old_root)
            old_service = state["service"]
            earlier_python = state.get("setup", {}).get("python", "")
            if service not in ("auto", old_service):
                raise StepFailed(
                    f"the node on this host was deployed with --service {old_service}: --remove "
                    "it first"
                )
            service = old_service
        programs = [python] if python else [earlier_python, *list_pythons(version, places)]
        found = find_python(programs, is_public=service == "system" and not python)
        if python and not found:
            raise StepFailed(
                f"{python} is not CPython {' or '.join(PYTHONS)} with the GIL and the modules ssl, "
                "sqlite3, venv and compression.zstd: name another --python, or leave the option out"
            )
        if service == "auto":
            service = _best_service(found[1] if found else "/")
        if service == "system" and not _can_be_root():
            raise StepFailed("a system service needs root, or sudo without a password")
        if service != "process" and not _has_systemd(service):
            raise StepFailed(
                f"systemd cannot run a {service} service on this host: use --service process"
            )
        root = old_root or (system_root if service == "system" else user_root)
        version, interpreter = found or (version, f"{root}/pythons/{version}/bin/python{version}")
        return {
            "service": service,
            "root": str(root),
            "needs_root": service == "system" and os.geteuid() != 0,
            "python": version,
            "interpreter": interpreter,
            "user": pwd.getpwuid(os.geteuid()).pw_name,
            "home": os.path.expanduser("~"),  # under sudo the home is another user's
            "address": _ssh_address(),
            "awaits_first_boot": os.path.exists(f"{FIRST_BOOT}.conf")
            and not os.path.exists(f"{FIRST_BOOT}.finished")
            and not (old_root and "setup" in _load_state(old_root)),
        }

    def become_root(self) -> None:
        """Replace this process with one under sudo, to which the caller sends the source again."""
        _respond("", None)
        words = ["sudo", "-n", sys.executable, "-I", "-c", BOOT]
        os.execvp(words[0], words)  # noqa: S606

    def survey(self, service: str, root: str, interpreter: str) -> Json:
        """Lock the directory against other deployments, and describe what is installed."""
        self._service = service
        self._root = Path(root)
        self._python = interpreter
        self._root.mkdir(parents=True, exist_ok=True)
        names = {entry.name for entry in self._root.iterdir()} - {"lost+found"}
        if (self._root / "data/format").exists():  # kept by --remove --force
            names.remove("data")
        if names and "lock" not in names:
            raise StepFailed(
                f"{root} contains files that no deployment made, so they might be overwritten: "
                "choose another --directory"
            )
        self._lock = (self._root / "lock").open("a")
        if not _wait(lambda: _try_lock(self._lock), LOCK_TIMEOUT_S):
            raise StepFailed(
                f"another deployment is running in {root}; is the machine named twice?"
            )
        self._state = _load_state(self._root) or {
            "service": service,
            "machine": socket.gethostname(),
        }
        if self._state["machine"] != socket.gethostname():
            raise StepFailed(
                f"{root} belongs to the machine {self._state['machine']}. If both machines share "
                "that folder, name a local disk with --directory; if this machine was renamed, "
                "correct state.json"
            )
        setup = self._state.get("setup")
        variables = self._variables()
        data = SYSTEM_DATA if service == "system" else "~/.local/state/peerdisco"
        return {
            "has_python": bool(find_python([interpreter])),
            "has_uv": bool(shutil.which("uv")),
            "system": f"{sys.platform} {platform.machine()}",
            "library": _c_library(),
            "data": os.path.expanduser(data),
            "setup": setup,
            "variables": digest(variables) if variables else "",
            "cluster": self._state.get("cluster", "") if setup and _has_data(setup) else "",
            "node": self._state.get("node", ""),
            "is_running": bool(setup) and "trying" not in self._state and self._is_running(),
            "client": _client_string(setup) if setup else "",
            "builds": [file.parent.name for file in self._root.glob("builds/*/complete")],
        }

    def install_python(self, version: str, sent: str = "", size: int = 0) -> None:
        """Install a Python with the host's uv, or from `size` bytes on standard input.

        `sent` says what those bytes are: "uv" for that program, or "archive" for a Python.
        """
        link = self._root / "pythons" / version
        folder = link.with_name(f"{version}-files")
        link.unlink(missing_ok=True)
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir(parents=True)
        received = folder / (sent or "nothing")
        with received.open("wb") as file:
            _receive(size, file)
        received.chmod(0o700)
        try:
            if sent == "archive":
                _run("tar", "--no-same-owner", "-xf", str(received), "-C", str(folder))
            else:
                options = ("--no-bin", "--no-cache", "--install-dir", str(folder))
                _run(str(received) if sent else "uv", "python", "install", *options, version)
        finally:
            received.unlink()
        _run("chmod", "-R", "a+rX,go-w", str(folder))
        programs = [*folder.glob(f"bin/python{version}"), *folder.glob(f"*/bin/python{version}")]
        if not find_python([str(program) for program in programs[:1]]):
            raise StepFailed(f"the files contain no bin/python{version} that works on this host")
        _sync_file_system(folder)
        link.symlink_to(programs[0].parents[1])

    def create(self, build: str) -> None:
        """Create an empty virtual environment for a build."""
        self._save()
        shutil.rmtree(self._build(build), ignore_errors=True)
        _run(self._python, "-I", "-m", "venv", "--without-pip", str(self._build(build)))

    def unpack(self, build: str, size: int) -> None:
        """Read an archive of `size` bytes from standard input, and extract it into a build."""
        with tempfile.TemporaryFile(dir=self._build(build)) as file:
            _receive(size, file)
            self._extract(build, file)

    def fetch(self, build: str, requirements: list[str], pins: list[str]) -> None:
        """Install `requirements` into a build from this host's package index.

        `pins` are the version constraints.
        """
        folder = self._build(build)
        python = str(folder / "bin/python")
        constraints = folder / "constraints.txt"
        constraints.write_text("\n".join(pins))
        if _succeeds(python, "-m", "ensurepip"):
            install = [python, "-m", "pip", "install"]
        elif _succeeds(sys.executable, "-m", "pip", "--python", python, "--version"):
            install = [sys.executable, "-m", "pip", "--python", python, "install"]
        elif shutil.which("uv"):
            install = ["uv", "pip", "install", "--python", python]
        else:
            raise StepFailed("the host has neither pip nor uv")
        _run(*install, "-q", "-c", str(constraints), *requirements)

    def check(self, build: str, modules: list[str]) -> str:
        """Verify that a build can import `modules`, or raise StepFailed.

        If the build's C extension does not work on this host, it is compiled here. Returns the
        reason why the extension is still missing, or "" if it is present.
        """
        python = (str(self._build(build) / "bin/python"), "-I")
        if not _run(*python, "-c", _CHECK, *modules):
            return ""
        return _run(*python, "-m", "peerdisco.native.build") or _run(*python, "-c", _CHECK)

    def finish(self, build: str) -> None:
        """Write a build's `peerdisco` script, sync the build, and mark it complete."""
        folder = self._build(build)
        python = str(folder / "bin/python")
        if self._service == "system":  # the node's user may not be allowed to write byte code
            _succeeds(python, "-I", "-m", "compileall", "-qq", str(folder / "lib"))
        command = f'#!/bin/sh\nexec {shlex.quote(python)} -P -m peerdisco "$@"\n'
        _write_atomically(folder / "bin/peerdisco", command, 0o755)
        _sync_file_system(folder)
        (folder / "complete").touch()

    def start(self, setup: Json, host: str, join: str, key: str, variables: str | None) -> Json:
        """Start the node with `setup`, and roll back to the last working setup if that fails.

        This is a single call, so that it completes even if the connection breaks. `host` is the
        operator's name for this machine. If `variables` is None, the node keeps its environment
        variables.
        """
        earlier_setup = self._state.get("setup")
        # Without its data, the earlier setup might create a second cluster.
        is_member = earlier_setup and self._state.get("cluster") and _has_data(earlier_setup)
        earlier_variables = self._variables()
        self._prepare(setup)
        for name, secret in (("join", join), ("key", key)):
            if secret:
                _write_atomically(self._root / name, secret, 0o600, self._owner())
        # If the agent dies now, "trying" makes the next deployment start the node again.
        self._state |= {"trying": setup, "host": host}
        self._save()
        self._save_variables(earlier_variables if variables is None else variables)
        try:
            facts = self._restart_with(setup)
        except StepFailed as error:
            self._save_variables(earlier_variables)
            outcome = self._roll_back(earlier_setup if is_member else None)
            raise StepFailed(f"{error}\n{outcome}") from None
        del self._state["trying"]
        self._state |= {"setup": setup, "cluster": facts["cluster"], "node": facts["node"]}
        self._save()
        # Keep only the running build and the previous one.
        for folder in self._root.glob("builds/*"):
            if folder.name not in (setup["build"], earlier_setup and earlier_setup["build"]):
                shutil.rmtree(folder)
        with suppress(OSError):  # the link is optional, and replaces no other program
            self._link().parent.mkdir(parents=True, exist_ok=True)
            self._link().symlink_to(self._root / "current/bin/peerdisco")
            _sync_folder(self._link().parent)
        return {"cluster": facts["cluster"], "node": facts["node"], "client": _client_string(setup)}

    def postpone(self, setup: Json) -> None:
        """Save a setup without starting its node, which the next deployment will start."""
        self._state["setup"] = setup
        self._save()

    def remove(self, with_data: bool) -> None:
        """Stop the node, and delete what was installed."""
        self._uninstall()
        setup = self._state.get("setup")
        if with_data and setup and _has_data(setup):
            for entry in Path(setup["data"]).iterdir():
                if entry.name == "lost+found":  # it belongs to the file system, and to root
                    continue
                if entry.is_dir() and not entry.is_symlink():
                    shutil.rmtree(entry)
                else:
                    entry.unlink()
            with suppress(OSError):  # the folder may be a mount point
                os.rmdir(setup["data"])
        if self._link().is_symlink() and self._link().readlink().is_relative_to(self._root):
            self._link().unlink()
        for name in ("builds", "pythons"):
            shutil.rmtree(self._root / name, ignore_errors=True)
        self._save_variables("")
        for name in ("current", "join", "key", "running", "log", "log.old", "state.json", "lock"):
            (self._root / name).unlink(missing_ok=True)
        with suppress(OSError):  # the node's data may still be in the folder
            self._root.rmdir()

    def _extract(self, build: str, file: IO[bytes]) -> None:
        folder = self._build(build)
        (site,) = folder.glob("lib/python*/site-packages")
        places = {"site": site, "bin": folder / "bin"}
        with tarfile.open(fileobj=file, mode="r|gz") as archive:
            for entry in archive:
                place, _, name = entry.name.partition("/")
                path = places[place] / name
                source = archive.extractfile(entry)
                assert source is not None
                path.parent.mkdir(parents=True, exist_ok=True)
                path.write_bytes(source.read())
                path.chmod(entry.mode)
                os.utime(path, (entry.mtime, entry.mtime))

    def _prepare(self, setup: Json) -> None:
        """Check and create the service's user and folders, before a running node is stopped."""
        if self._service == "process":
            return
        unit = self._unit()
        if unit.exists() and not self._has_unit():
            raise StepFailed(
                f"{unit} runs a node that was installed by hand: remove that service first"
            )
        if self._service == "user":
            if not _enable_linger():
                raise StepFailed(
                    "a user service would stop when the user logs out: run `sudo loginctl "
                    "enable-linger $USER` there"
                )
            return
        if not _is_public(python := setup["python"]):
            raise StepFailed(f"the service's user cannot run {python}: name another --python")
        if not _succeeds("id", ACCOUNT):
            login = ("--home-dir", SYSTEM_DATA, "--shell", "/usr/sbin/nologin")
            _run("useradd", "--system", "--user-group", "--no-create-home", *login, ACCOUNT)
        data = Path(setup["data"])
        _require_access(self._root, "-x", "--directory")
        _require_access(next(filter(Path.exists, data.parents)), "-x", "--data")
        data.mkdir(0o700, parents=True, exist_ok=True)
        if {entry.name for entry in data.iterdir()} <= {"lost+found"}:
            os.chown(data, *self._owner())
        _require_access(data, "-w", "--data")

    def _variables(self) -> str:
        file = self._root / VARIABLES
        return file.read_text("utf-8") if file.exists() else ""

    def _save_variables(self, text: str) -> None:
        """Save the node's environment variables, or delete their file if `text` is empty.

        For a system service, root owns the file, so that jobs cannot change it.
        """
        if text:
            _write_atomically(self._root / VARIABLES, text, 0o600)
        else:
            (self._root / VARIABLES).unlink(missing_ok=True)

    def _restart_with(self, setup: Json) -> Json:
        """Restart the node with `setup`, wait until it is ready, and return its status facts."""
        self._stop()
        link = self._root / "current.new"
        link.unlink(missing_ok=True)
        link.symlink_to(f"builds/{setup['build']}")
        link.replace(self._root / "current")
        if self._service == "process":
            self._spawn(setup["command"])
        else:
            self._unit().parent.mkdir(parents=True, exist_ok=True)
            _write_atomically(self._unit(), setup["unit"], 0o644)
            if self._service == "system":  # needrestart may also be installed later
                Path(NEEDRESTART).parent.mkdir(parents=True, exist_ok=True)
                _write_atomically(Path(NEEDRESTART), _EXEMPTION, 0o644)
            _run(*self._systemctl("daemon-reload"))
            _run(*self._systemctl("enable", UNIT))
            for wanted in self._unit().parent.glob(f"*.wants/{UNIT}"):
                _sync_folder(wanted.parent)
            _succeeds(*self._systemctl("start", UNIT))  # if it fails, the log says more
        deadline = time.monotonic() + START_TIMEOUT_S
        while self._is_running() and time.monotonic() < deadline:
            if facts := self._ready_facts(setup):
                return facts
            time.sleep(POLL_S)
        raise StepFailed(f"the node did not start. Its log ends:\n{self._log_tail()}")

    def _roll_back(self, setup: Json | None) -> str:
        """Restore the previous setup after a failed start.

        Returns a sentence that describes the outcome.
        """
        if setup is None:
            self._uninstall()
            outcome = "No node runs there."
        else:
            try:
                self._restart_with(setup)
            except StepFailed as error:
                return f"Restoring the previous setup has also failed: {error}"
            outcome = "The node runs as before."
        del self._state["trying"]
        self._save()
        return outcome

    def _ready_facts(self, setup: Json) -> Json | None:
        """Return the facts from the node's status, or None until the node is ready."""
        data = Path(setup["data"])
        with suppress(OSError, ValueError, StepFailed):
            owner = (data / "lock").read_text()
            if self._service == "process" and owner != (self._root / "running").read_text():
                return None  # another node holds the data directory; ours is about to fail
            port = json.loads((data / "ports.json").read_text())["http"]
            socket.create_connection((setup["http"], port), POLL_S * 10).close()
            host = f"[{setup['http']}]" if ":" in setup["http"] else setup["http"]
            peer = {"PEERDISCO": _client_string(setup) or f"{host}:{port}"}
            status = _run(str(self._root / "current/bin/peerdisco"), "status", "--json", **peer)
            facts: Json = json.loads(status)["facts"]
            return facts if facts["ready"] else None
        return None

    def _spawn(self, command: list[str]) -> None:
        log = self._root / "log"
        if log.exists() and log.stat().st_size > LOG_BYTES_MAX:
            log.replace(self._root / "log.old")
        log.touch(0o600)
        # The node inherits the lock, so a held lock proves that the pid is still the node's.
        with (self._root / "running").open("w") as running, log.open("a") as output:
            fcntl.flock(running, fcntl.LOCK_EX)
            node = subprocess.Popen(  # noqa: S603 - no shell
                command,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                cwd="/",
                env=os.environ | parse_variables(self._variables(), str(self._root / VARIABLES)),
                pass_fds=[running.fileno()],
                start_new_session=True,
            )
            running.write(str(node.pid))

    def _is_running(self) -> bool:
        if self._service != "process":
            return _succeeds(*self._systemctl("is-active", "--quiet", UNIT))
        with (self._root / "running").open("a") as running:
            return not _try_lock(running)

    def _stop(self) -> None:
        if self._service != "process":
            if self._has_unit():
                _succeeds(*self._systemctl("stop", UNIT))
        else:
            for number in (signal.SIGTERM, signal.SIGKILL):
                if self._is_running():
                    with suppress(ProcessLookupError, ValueError):
                        os.kill(int((self._root / "running").read_text()), number)
                    _wait(lambda: not self._is_running(), STOP_TIMEOUT_S)
        if self._is_running():
            raise StepFailed("the running node did not stop in time")

    def _uninstall(self) -> None:
        if self._service == "process":
            self._stop()
        elif self._has_unit():
            self._stop()
            _run(*self._systemctl("disable", UNIT))
            _succeeds(*self._systemctl("reset-failed", UNIT))  # else systemd stays "degraded"
            self._unit().unlink()
            if self._service == "system":
                Path(NEEDRESTART).unlink(missing_ok=True)
            _run(*self._systemctl("daemon-reload"))

    def _log_tail(self) -> str:
        if self._service == "process":
            return _tail((self._root / "log").read_text(errors="replace"))
        unit = "--user-unit" if self._service == "user" else "--unit"
        try:
            return _tail(_run("journalctl", unit, UNIT, "-n", "50", "-o", "cat", "--no-pager"))
        except StepFailed as error:
            return str(error)

    def _systemctl(self, *words: str) -> list[str]:
        return ["systemctl", f"--{self._service}", *words]

    def _unit(self) -> Path:
        folder = "/etc/systemd/system" if self._service == "system" else "~/.config/systemd/user"
        return Path(folder, UNIT).expanduser()

    def _has_unit(self) -> bool:
        return self._unit().exists() and f"{self._root}/current/" in self._unit().read_text()

    def _link(self) -> Path:
        return Path(SYSTEM_LINK if self._service == "system" else USER_LINK).expanduser()

    def _owner(self) -> tuple[int, int]:
        return pwd.getpwnam(ACCOUNT)[2:4] if self._service == "system" else (-1, -1)

    def _build(self, name: str) -> Path:
        return self._root / "builds" / name

    def _save(self) -> None:
        _write_atomically(self._root / "state.json", json.dumps(self._state, indent=2), 0o644)


def parse_variables(text: str, file: str) -> dict[str, str]:
    """Parse lines of the form `NAME=VALUE`.

    Raises StepFailed for a line that sh and systemd would interpret differently.
    """
    variables = {}
    for number, line in enumerate(map(str.strip, text.split("\n")), 1):
        if line and not line.startswith("#"):
            if not (match := _VARIABLE.fullmatch(line)) or not line.isprintable():
                raise StepFailed(
                    f"line {number} of {file} is not NAME=VALUE. Nothing is expanded: put a value "
                    "with spaces, quotes, $, ` or \\ between single quotes, on one line"
                )
            variables[match[1]] = "".join(shlex.split(match[2]))
    return variables


def digest(text: str) -> str:
    """Hash a secret, so that both sides can compare it without sending it."""
    return hashlib.sha256(text.encode()).hexdigest()


def list_pythons(preferred: str, places: list[str]) -> Iterator[str]:
    """Yield the paths of the interpreters in `places` that are named for a supported version."""
    # Prefer the system's Python: one on the PATH may belong to a short-lived environment.
    patterns = [os.path.expandvars(os.path.expanduser(place)) for place in places]
    for version in dict.fromkeys((preferred, *PYTHONS, "3")):
        for folder in ("/usr/bin", *map(glob.escape, os.get_exec_path()), *patterns):
            yield from sorted(glob.glob(f"{folder}/python{version}"), reverse=True)


def find_python(programs: list[str], *, is_public: bool = False) -> tuple[str, str] | None:
    """Return the version and path of the first of these interpreters that can run peerdisco.

    With `is_public`, every user of this machine must be able to run the interpreter.
    """
    for program in programs:
        with suppress(StepFailed):
            version, _, path = _run(program, "-I", "-c", _DESCRIBE_PYTHON).partition(" ")
            if version in PYTHONS and (not is_public or _is_public(path)):
                return version, path
    return None


def _linked_roots() -> list[Path]:
    """Find nodes deployed with --directory, by following the links of the `peerdisco` command."""
    links = (Path(name).expanduser() for name in (USER_LINK, SYSTEM_LINK))
    programs = (link.readlink() for link in links if link.is_symlink())
    roots = (program.parents[2] for program in programs if program.match("current/bin/peerdisco"))
    return [root for root in roots if "setup" in _load_state(root)]


def _best_service(python: str) -> str:
    """Return the best available way to run the node: "system", "user" or "process".

    A system service is preferred, because its jobs cannot access the operator's files.
    """
    if _has_systemd("system") and _can_be_root() and _is_public(python):
        return "system"
    return "user" if _has_systemd("user") and _enable_linger() else "process"


def _has_systemd(service: str) -> bool:
    return _succeeds("systemctl", f"--{service}", "show-environment")


def _can_be_root() -> bool:
    return os.geteuid() == 0 or _succeeds("sudo", "-n", "true")


def _enable_linger() -> bool:
    """Try to let the user's services keep running after logout, and return True on success."""
    user = str(os.geteuid())
    with suppress(StepFailed):
        if _run("loginctl", "show-user", user, "--property=Linger") == "Linger=yes":
            return True
    enable = ("loginctl", "--no-ask-password", "enable-linger", user)
    return _succeeds(*enable) or _succeeds("sudo", "-n", *enable)


def _is_public(program: str) -> bool:
    """Return True if every user of this machine can execute `program`."""
    path = Path(program).resolve()
    return all(part.stat().st_mode & 0o001 for part in (path, *path.parents))


def _require_access(folder: Path, test: str, option: str) -> None:
    """Check that the service's user has access to a path, by trying it as that user.

    This takes groups and ACLs into account.
    """
    group = pwd.getpwnam(ACCOUNT).pw_gid
    groups = os.getgrouplist(ACCOUNT, group)
    words = ["test", test, str(folder)]
    if subprocess.call(words, user=ACCOUNT, group=group, extra_groups=groups):  # noqa: S603 - no shell
        what = "enter" if test == "-x" else "write to"
        raise StepFailed(
            f"the service's user {ACCOUNT} cannot {what} {folder}: name another {option}"
        )


def _c_library() -> str:
    """Return the C library and its version, in the format of `own_platform.py`."""
    if sys.platform == "darwin":
        return f"macos {platform.mac_ver()[0]}"
    with suppress(OSError, ValueError):
        return os.confstr("CS_GNU_LIBC_VERSION") or "musl"
    return "musl"


def _ssh_address() -> str:
    """Return the address at which ssh reached this machine, for the node to advertise.

    Returns "" if the address is local, or if the node would choose the same address by itself.
    """
    fields = os.environ.get("SSH_CONNECTION", "").split()  # The third is the server's address.
    host = fields[2].removeprefix("::ffff:") if len(fields) > 2 else ""
    if not host or host.startswith(("127.", "fe80:")) or host == "::1":
        return ""
    with suppress(OSError), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        probe.connect(("192.0.2.1", 9))  # chooses the default route, and sends nothing
        if probe.getsockname()[0] == host:
            return ""
    return host


def _load_state(root: Path) -> Json:
    file = root / "state.json"
    return json.loads(file.read_text()) if file.exists() else {}


def _has_data(setup: Json) -> bool:
    return Path(setup["data"], "format").exists()


def _client_string(setup: Json) -> str:
    """Return the client string that the node saved, or "" if only this host can reach it."""
    with suppress(OSError):
        text = Path(setup["data"], "identity/client").read_text().strip()
        if setup["is_open"] and text.startswith("pdc1."):
            return text
    return ""


def _write_atomically(path: Path, text: str, mode: int, owner: tuple[int, int] = (-1, -1)) -> None:
    """Replace a file atomically and durably, with the given mode and (user, group) owner."""
    with tempfile.NamedTemporaryFile("w", encoding="utf-8", dir=path.parent, delete=False) as file:
        file.write(text)
        file.flush()
        os.fchown(file.fileno(), *owner)
        os.fchmod(file.fileno(), mode)
        os.fsync(file.fileno())
    os.replace(file.name, path)
    _sync_folder(path.parent)


def _sync_file_system(folder: Path) -> None:
    """Sync a folder's files, so that a power cut cannot empty them once they count as complete."""
    # Prefer syncing one file system: syncing all hangs while an NFS server is down.
    if not _succeeds("sync", "-f", str(folder)):
        os.sync()


def _sync_folder(folder: Path) -> None:
    """Sync a folder, so that its entries survive a power cut. Errors are ignored."""
    with suppress(OSError):
        descriptor = os.open(folder, os.O_RDONLY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)


def _receive(size: int, file: IO[bytes]) -> None:
    while size and (piece := sys.stdin.buffer.read(min(size, 1 << 20))):
        size -= len(piece)
        try:
            file.write(piece)
        except OSError:  # drain the input: the sender reads the error only after sending all
            while size and (piece := sys.stdin.buffer.read(min(size, 1 << 20))):
                size -= len(piece)
            raise
    file.seek(0)


def _try_lock(file: IO[str]) -> bool:
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def _wait(condition: Any, timeout_s: float) -> bool:
    deadline = time.monotonic() + timeout_s
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(POLL_S)
    return True


def _run(*words: str, **variables: str) -> str:
    """Run a program and return its output. Raises StepFailed."""
    try:
        process = subprocess.run(  # noqa: S603 - no shell
            words,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            errors="replace",
            env={**os.environ, **variables},
            timeout=PROGRAM_TIMEOUT_S,
            check=False,
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise StepFailed(f"cannot run {words[0]}: {error}") from None
    if process.returncode:
        raise StepFailed(
            f"{Path(words[0]).name} has failed:\n{_tail(process.stderr or process.stdout)}"
        )
    return process.stdout.strip()


def _succeeds(*words: str) -> bool:
    try:
        _run(*words)
    except StepFailed:
        return False
    return True


def _tail(text: str) -> str:
    """Return the last lines of an output, with credentials removed from URLs."""
    lines = re.sub(r"://[^/\s]*@", "://", text).strip().splitlines()
    return "\n".join(f"  {line}" for line in lines[-LINES_MAX:])


def _respond(error: str, result: object) -> None:
    sys.stdout.buffer.write(b"\n" + MARK + json.dumps([error, result]).encode() + b"\n")
    sys.stdout.buffer.flush()


def main() -> None:
    """Serve calls until the connection ends."""
    os.umask(0o022)  # the user of a system service runs these files
    os.chdir("/")
    os.environ["PATH"] = os.environ.get("PATH", os.defpath) + ":/usr/sbin:/sbin"
    os.environ.setdefault("XDG_RUNTIME_DIR", f"/run/user/{os.geteuid()}")  # for systemctl --user
    agent = HostAgent()
    _respond("", None)
    for line in sys.stdin.buffer:
        name, arguments = json.loads(line)
        try:
            result = getattr(agent, name)(**arguments)
        except (StepFailed, OSError) as error:
            _respond(str(error), None)
        else:
            _respond("", result)


if __name__ == "__main__":
    main()
