"""What runs on a host while it is deployed to. `ssh.py` sends this text to a bare Python there.

So it imports only the standard library. Each line of standard input calls a method of `HostAgent`.
All that it installs is in one directory:

    builds/NAME/    a virtual environment; it is usable once it has the file `complete`
    current         a link to the build that runs
    state.json      the last setup that has worked, and the ids of its node and cluster
    environment     the node's variables, in a syntax that sh and systemd read alike
    join, key       a join token, and the key with which the node deploys to others
    running, log    a background process's lock file, which holds its pid, and its output
"""

from __future__ import annotations

import fcntl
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
import venv
from contextlib import suppress
from pathlib import Path
from typing import IO, Any

BOOT = "import sys; i = sys.stdin.buffer; exec(i.read(int(i.readline())))"
MARK = b"peerdisco-agent "
UNIT, ACCOUNT = "peerdisco.service", "peerdisco"  # must match units.py
SYSTEM_ROOT, SYSTEM_DATA = "/opt/peerdisco", "/var/lib/peerdisco"
SYSTEM_LINK, USER_LINK = "/usr/local/bin/peerdisco", "~/.local/bin/peerdisco"
VARIABLES = "environment"
PYTHON = "{}.{}".format(*sys.version_info[:2])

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

_VARIABLE = re.compile(
    r"""(?:export +)?([A-Za-z_]\w*)=((?:[^ '"\\$`]|'[^']*'|"[^"\\$`]*")*)(?: +#.*)?""", re.ASCII
)

Json = dict[str, Any]


class StepFailed(Exception):
    """A step has failed on this host; the message says what to do."""


class HostAgent:
    """The calls that a deployment makes on this host: `choose`, `survey`, then any other."""

    def __init__(self) -> None:
        self._root = Path()
        self._service = ""
        self._state: Json = {}

    def choose(self, service: str, directory: str) -> Json:
        """Choose the kind of service and the directory, and report whether root is needed."""
        own = Path("~/.local/share/peerdisco").expanduser()
        roots = [Path(directory).expanduser().absolute()] if directory else [own, Path(SYSTEM_ROOT)]
        places = roots if directory else [*roots, *_linked_roots()]
        known = next((root for root in places if (root / "state.json").exists()), None)
        python = ""
        if known is not None:
            state = _load(known)
            found, python = state["service"], state.get("setup", {}).get("python", "")
            if service not in ("auto", found):
                raise StepFailed(f"its node was deployed with --service {found}: --remove it first")
            service = found
        elif service == "auto":
            service = _best_service()
        if service == "system" and not _can_be_root():
            raise StepFailed("a system service needs root, or sudo without a password")
        if service != "process" and not _has_systemd(service):
            raise StepFailed(f"no systemd runs for a {service} service: use --service process")
        return {
            "service": service,
            "root": str(known or roots[-1 if service == "system" else 0]),
            "needs_root": service == "system" and os.geteuid() != 0,
            "earlier_python": python if python and _works(python, "-I", "-c", "") else "",
            "user": pwd.getpwuid(os.geteuid()).pw_name,
            "home": os.path.expanduser("~"),  # under sudo the home is another user's
            "address": _address(),
        }

    def become(self, python: str, as_root: bool) -> None:
        """Replace this process with another Python, or one under sudo, that awaits the agent."""
        _respond("", None)
        words = [*(("sudo", "-n") if as_root else ()), python or sys.executable, "-I", "-c", BOOT]
        os.execvp(words[0], words)  # noqa: S606

    def survey(self, service: str, root: str) -> Json:
        """Lock the directory against other deployments, and describe what is installed."""
        self._service, self._root = service, Path(root)
        self._root.mkdir(parents=True, exist_ok=True)
        names = {entry.name for entry in self._root.iterdir()} - {"lost+found"}
        if (self._root / "data/format").exists():  # kept by --remove --force
            names.remove("data")
        if names and "lock" not in names:
            raise StepFailed(
                f"{root} has files that no deployment made: choose another --directory"
            )
        self._lock = (self._root / "lock").open("a")
        if not _wait(lambda: _try_lock(self._lock), LOCK_TIMEOUT_S):
            raise StepFailed(
                f"another deployment is running in {root}; is the machine named twice?"
            )
        self._state = _load(self._root) or {"service": service, "machine": socket.gethostname()}
        if self._state["machine"] != socket.gethostname():
            raise StepFailed(
                f"{root} belongs to the machine {self._state['machine']}. If the two share it, "
                "name a local disk with --directory; if this one was renamed, correct state.json"
            )
        setup = self._state.get("setup")
        data = SYSTEM_DATA if service == "system" else "~/.local/state/peerdisco"
        return {
            "python": PYTHON,
            "interpreter": sys.executable,
            "system": f"{sys.platform} {platform.machine()}",
            "library": _library(),
            "data": os.path.expanduser(data),
            "setup": setup,
            "variables": digest(text) if (text := self._variables()) else "",
            "cluster": self._state.get("cluster", "") if setup and _has_data(setup) else "",
            "node": self._state.get("node", ""),
            "is_running": bool(setup) and "trying" not in self._state and self._is_running(),
            "client": _client(setup) if setup else "",
            "builds": [file.parent.name for file in self._root.glob("builds/*/complete")],
        }

    def create(self, build: str) -> None:
        """Create an empty virtual environment for a build."""
        self._save()
        shutil.rmtree(self._build(build), ignore_errors=True)
        venv.create(self._build(build), symlinks=True)

    def unpack(self, build: str, size: int) -> None:
        """Add the files of the archive that follows on standard input."""
        with tempfile.TemporaryFile(dir=self._build(build)) as file:
            _receive(size, file)
            self._extract(build, file)

    def fetch(self, build: str, requirements: list[str], pins: list[str]) -> None:
        """Install libraries from this machine's index."""
        folder = self._build(build)
        python, constraints = str(folder / "bin/python"), folder / "constraints.txt"
        constraints.write_text("\n".join(pins))
        if _works(python, "-m", "ensurepip"):
            install = [python, "-m", "pip", "install"]
        elif _works(sys.executable, "-m", "pip", "--python", python, "--version"):
            install = [sys.executable, "-m", "pip", "--python", python, "install"]
        elif shutil.which("uv"):
            install = ["uv", "pip", "install", "--python", python]
        else:
            raise StepFailed(f"it has neither pip (in Debian's python{PYTHON}-venv) nor uv")
        _run(*install, "-q", "-c", str(constraints), *requirements)

    def check(self, build: str, modules: list[str]) -> str:
        """Test that a build imports the modules; return why its C module is missing, or ""."""
        return _run(str(self._build(build) / "bin/python"), "-I", "-c", _CHECK, *modules)

    def finish(self, build: str) -> None:
        """Write a build's `peerdisco` script, sync the build, and mark it complete."""
        folder = self._build(build)
        python = str(folder / "bin/python")
        if self._service == "system":  # the node's user may not be allowed to write byte code
            _works(python, "-I", "-m", "compileall", "-qq", str(folder / "lib"))
        command = f'#!/bin/sh\nexec {shlex.quote(python)} -P -m peerdisco "$@"\n'
        _write(folder / "bin/peerdisco", command, 0o755)
        # Sync first, so that a power cut cannot leave a complete build with empty files. Prefer
        # syncing one file system: syncing all hangs while an NFS server is down.
        if not _works("sync", "-f", str(folder)):
            os.sync()
        (folder / "complete").touch()

    def start(self, setup: Json, host: str, join: str, key: str, variables: str | None) -> Json:
        """Run the node with a setup. If it does not start, go back to the last one that did.

        This is one call, so that it completes even if the connection breaks. `host` is the
        operator's name for this machine, and without `variables` the node keeps its own.
        """
        before, earlier_variables = self._state.get("setup"), self._variables()
        self._prepare(setup)
        for name, secret in (("join", join), ("key", key)):
            if secret:
                _write(self._root / name, secret, 0o600, self._owner())
        self._state |= {"trying": setup, "host": host}
        self._save()
        self._keep_variables(earlier_variables if variables is None else variables)
        try:
            facts = self._switch(setup)
        except StepFailed as error:
            self._keep_variables(earlier_variables)
            raise StepFailed(f"{error}\n{self._go_back(before)}") from None
        del self._state["trying"]
        self._state |= {"setup": setup, "cluster": facts["cluster"], "node": facts["node"]}
        self._save()
        for folder in self._root.glob("builds/*"):
            if folder.name not in (setup["build"], before and before["build"]):
                shutil.rmtree(folder)
        with suppress(OSError):  # the link is optional, and replaces no other program
            self._link().parent.mkdir(parents=True, exist_ok=True)
            self._link().symlink_to(self._root / "current/bin/peerdisco")
            _sync_folder(self._link().parent)
        return {"cluster": facts["cluster"], "node": facts["node"], "client": _client(setup)}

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
        shutil.rmtree(self._root / "builds", ignore_errors=True)
        self._keep_variables("")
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
                path, source = places[place] / name, archive.extractfile(entry)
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
            raise StepFailed(f"{unit} runs a node that was installed by hand: remove that first")
        if self._service == "user":
            if not _lingers():
                raise StepFailed(
                    "a user service would end with the last login: run `sudo loginctl "
                    "enable-linger $USER` there"
                )
            return
        if not _is_public(sys.executable):
            raise StepFailed(
                f"the service's user cannot run {sys.executable}: name another --python"
            )
        if not _works("id", ACCOUNT):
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

    def _keep_variables(self, text: str) -> None:
        """Save the node's variables; for a system service as root, so that no job changes them."""
        if text:
            _write(self._root / VARIABLES, text, 0o600)
        else:
            (self._root / VARIABLES).unlink(missing_ok=True)

    def _switch(self, setup: Json) -> Json:
        self._stop()
        link = self._root / "current.new"
        link.unlink(missing_ok=True)
        link.symlink_to(f"builds/{setup['build']}")
        link.replace(self._root / "current")
        if self._service == "process":
            self._spawn(setup["command"])
        else:
            self._unit().parent.mkdir(parents=True, exist_ok=True)
            _write(self._unit(), setup["unit"], 0o644)
            _run(*self._systemctl("daemon-reload"))
            _run(*self._systemctl("enable", UNIT))
            for wanted in self._unit().parent.glob(f"*.wants/{UNIT}"):
                _sync_folder(wanted.parent)
            _works(*self._systemctl("start", UNIT))  # if it fails, the log says more
        deadline = time.monotonic() + START_TIMEOUT_S
        while self._is_running() and time.monotonic() < deadline:
            if facts := self._facts(setup):
                return facts
            time.sleep(POLL_S)
        raise StepFailed(f"the node did not start. Its log ends:\n{self._log()}")

    def _go_back(self, setup: Json | None) -> str:
        if setup is None:
            self._uninstall()
            outcome = "No node runs there."
        else:
            try:
                self._switch(setup)
            except StepFailed as error:
                return f"Going back has failed, too: {error}"
            outcome = "The node runs as before."
        del self._state["trying"]
        self._save()
        return outcome

    def _facts(self, setup: Json) -> Json | None:
        """Return the facts from the node's status, or None until the node is ready."""
        data = Path(setup["data"])
        with suppress(OSError, ValueError, StepFailed):
            owner = (data / "lock").read_text()
            if self._service == "process" and owner != (self._root / "running").read_text():
                return None  # another node holds the data directory; ours is about to fail
            port = json.loads((data / "ports.json").read_text())["http"]
            socket.create_connection((setup["http"], port), POLL_S * 10).close()
            host = f"[{setup['http']}]" if ":" in setup["http"] else setup["http"]
            peer = {"PEERDISCO": _client(setup) or f"{host}:{port}"}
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
            return _works(*self._systemctl("is-active", "--quiet", UNIT))
        with (self._root / "running").open("a") as running:
            return not _try_lock(running)

    def _stop(self) -> None:
        if self._service != "process":
            if self._has_unit():
                _works(*self._systemctl("stop", UNIT))
        else:
            for number in (signal.SIGTERM, signal.SIGKILL):
                if self._is_running():
                    with suppress(ProcessLookupError, ValueError):
                        os.kill(int((self._root / "running").read_text()), number)
                    _wait(lambda: not self._is_running(), STOP_TIMEOUT_S)
        if self._is_running():
            raise StepFailed("the node that runs there does not stop")

    def _uninstall(self) -> None:
        if self._service == "process":
            self._stop()
        elif self._has_unit():
            self._stop()
            _run(*self._systemctl("disable", UNIT))
            _works(*self._systemctl("reset-failed", UNIT))  # else systemd stays "degraded"
            self._unit().unlink()
            _run(*self._systemctl("daemon-reload"))

    def _log(self) -> str:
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
        _write(self._root / "state.json", json.dumps(self._state, indent=2), 0o644)


def parse_variables(text: str, file: str) -> dict[str, str]:
    """Parse lines `NAME=VALUE`. Raises StepFailed if sh and systemd would read one differently."""
    variables = {}
    for number, line in enumerate(map(str.strip, text.split("\n")), 1):
        if line and not line.startswith("#"):
            if not (found := _VARIABLE.fullmatch(line)) or not line.isprintable():
                raise StepFailed(
                    f"line {number} of {file} is not NAME=VALUE. Nothing is expanded: put a value "
                    "with spaces, quotes, $, ` or \\ between single quotes, on one line"
                )
            variables[found[1]] = "".join(shlex.split(found[2]))
    return variables


def digest(text: str) -> str:
    """Hash a secret, so that both sides can compare it without sending it."""
    return hashlib.sha256(text.encode()).hexdigest()


def _linked_roots() -> list[Path]:
    """Find nodes deployed with --directory, by following the links of the `peerdisco` command."""
    links = (Path(one).expanduser() for one in (USER_LINK, SYSTEM_LINK))
    programs = (link.readlink() for link in links if link.is_symlink())
    roots = (one.parents[2] for one in programs if one.match("current/bin/peerdisco"))
    return [root for root in roots if "setup" in _load(root)]


def _best_service() -> str:
    """Choose how to run the node. A system service is best: it keeps jobs from the user's files."""
    if _has_systemd("system") and _can_be_root() and _is_public(sys.executable):
        return "system"
    return "user" if _has_systemd("user") and _lingers() else "process"


def _has_systemd(service: str) -> bool:
    return _works("systemctl", f"--{service}", "show-environment")


def _can_be_root() -> bool:
    return os.geteuid() == 0 or _works("sudo", "-n", "true")


def _lingers() -> bool:
    """Whether the user's services outlive logins; turns that on if the user may."""
    user = str(os.geteuid())
    with suppress(StepFailed):
        if _run("loginctl", "show-user", user, "--property=Linger") == "Linger=yes":
            return True
    enable = ("loginctl", "--no-ask-password", "enable-linger", user)
    return _works(*enable) or _works("sudo", "-n", *enable)


def _is_public(program: str) -> bool:
    path = Path(program).resolve()
    return all(one.stat().st_mode & 0o001 for one in (path, *path.parents))


def _require_access(folder: Path, test: str, option: str) -> None:
    """Check access by trying it as the service's user, so that groups and ACLs count."""
    group = pwd.getpwnam(ACCOUNT).pw_gid
    groups = os.getgrouplist(ACCOUNT, group)
    words = ["test", test, str(folder)]
    if subprocess.call(words, user=ACCOUNT, group=group, extra_groups=groups):  # noqa: S603 - no shell
        what = "enter" if test == "-x" else "write to"
        raise StepFailed(
            f"the service's user {ACCOUNT} cannot {what} {folder}: name another {option}"
        )


def _library() -> str:
    """The C library and its version, as `host/hardware/own_platform.py` reports them."""
    if sys.platform == "darwin":
        return f"macos {platform.mac_ver()[0]}"
    with suppress(OSError, ValueError):
        return os.confstr("CS_GNU_LIBC_VERSION") or "musl"
    return "musl"


def _address() -> str:
    """The address at which ssh has reached this machine, unless a node would find it by itself."""
    host = [*os.environ.get("SSH_CONNECTION", "").split()[2:], ""][0].removeprefix("::ffff:")
    if not host or host.startswith(("127.", "fe80:")) or host == "::1":
        return ""
    with suppress(OSError), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        probe.connect(("192.0.2.1", 9))  # chooses the default route, and sends nothing
        if probe.getsockname()[0] == host:
            return ""
    return host


def _load(root: Path) -> Json:
    file = root / "state.json"
    return json.loads(file.read_text()) if file.exists() else {}


def _has_data(setup: Json) -> bool:
    return Path(setup["data"], "format").exists()


def _client(setup: Json) -> str:
    """The client string that the node has saved at its start, if its port is open."""
    with suppress(OSError):
        text = Path(setup["data"], "identity/client").read_text().strip()
        if setup["is_open"] and text.startswith("pdc1."):
            return text
    return ""


def _write(path: Path, text: str, mode: int, owner: tuple[int, int] = (-1, -1)) -> None:
    with tempfile.NamedTemporaryFile("w", encoding="utf-8", dir=path.parent, delete=False) as file:
        file.write(text)
        file.flush()
        os.fchown(file.fileno(), *owner)
        os.fchmod(file.fileno(), mode)
        os.fsync(file.fileno())
    os.replace(file.name, path)
    _sync_folder(path.parent)


def _sync_folder(folder: Path) -> None:
    """Let the names in a folder outlast a power cut, where the file system can."""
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
        done = subprocess.run(  # noqa: S603 - no shell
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
    if done.returncode:
        raise StepFailed(f"{Path(words[0]).name} has failed:\n{_tail(done.stderr or done.stdout)}")
    return done.stdout.strip()


def _works(*words: str) -> bool:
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
