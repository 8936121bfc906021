"""`Testbed`: the temporary cluster, the shared folder and the environment of one trial."""

import contextlib
import os
import re
import shutil
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator, Sequence
from pathlib import Path

from peerdisco.client.simulating import VARIABLE
from peerdisco.errors import TimedOut
from peerdisco_common.addresses import format_address
from peerdisco_sim.real.abilities import find_abilities
from peerdisco_sim.real.cluster import RealCluster
from peerdisco_sim.real.daemons import RUN_VARIABLE, Daemon, Launch
from peerdisco_sim.real.descendants import send
from peerdisco_sim.userprogram.settings import Settings
from peerdisco_sim.userprogram.supervisor import Supervisor

NODES = 3
TAIL_LINES_MAX = 15
_NODE_OPTIONS = ("--set", "movers.bytes_min=1M", "--set", "layout.join_after_s=0.2")
"""These shorten a trial: small data starts no further processes, and nodes store data at once."""
_INHERITED = re.compile(
    r"PATH|HOME|USER|LOGNAME|LANG|TZ|LD_LIBRARY_PATH|VIRTUAL_ENV|CUDA_VISIBLE_DEVICES"
    r"|PYTHON(PATH|HOME|USERBASE|PYCACHEPREFIX|UTF8)|(LC|UV|PIP|SSL_CERT)_\w+|\w+_CA_BUNDLE"
    r"|(?i:\w+_proxy)"
)
"""The variables that Python and package installers need. The others may contain credentials."""


class Testbed:
    """Three daemons on loopback, whose processes all obey one supervisor.

    Attributes:
        shared: An initially empty folder that the program may write to, and that is compared.
        variables: The user's own environment variables.
    """

    def __init__(self, root: Path, settings: Settings, supervisor: Supervisor) -> None:
        self.root = root
        self.shared = root / "shared"
        self.supervisor = supervisor
        self.variables = {name: self.expand(value) for name, value in (settings.env or {}).items()}
        self._time_limit_s = settings.time_limit
        scratch = root / "tmp"
        self.shared.mkdir()
        scratch.mkdir()
        inherited = {name: text for name, text in os.environ.items() if _INHERITED.fullmatch(name)}
        required = {
            **dict.fromkeys(("TMPDIR", "XDG_CACHE_HOME", "XDG_STATE_HOME"), str(scratch)),
            "PEERDISCO_CONFIG": "",
            "PEERDISCO_SHARED": str(self.shared),
            VARIABLE: supervisor.variable,
            RUN_VARIABLE: str(root),
        }
        self._script_environment = inherited | self.variables | required
        # As on a real cluster, a task receives the user's variables only through its job's `env`.
        launch = Launch(("-P", "-m", "peerdisco_sim.userprogram.node"), inherited | required)
        self.cluster = RealCluster(root, None, find_abilities(root=False), launch)

    @property
    def daemons(self) -> list[Daemon]:
        """All daemons, including those that are down."""
        return list(self.cluster.daemons.values())

    def start(self) -> None:
        """Start the daemons, and wait until they all store data."""
        for _ in range(NODES):
            self.cluster.add(*_NODE_OPTIONS)
        self.supervisor.addresses = [format_address(node.http_address) for node in self.daemons]
        self.cluster.wait_settled()

    def expand(self, text: object) -> str:
        """Replace the placeholder for the shared folder in an argument or a variable."""
        return str(text).replace("{shared}", str(self.shared))

    def run_script(self, script: str | Path) -> str:
        """Run a setup or a check, and describe its failure, or return "". Raises TimedOut."""
        log = self.root / "script.log"
        cluster = {"PEERDISCO": ",".join(self.supervisor.addresses)}
        try:
            with log.open("wb") as output:
                status = subprocess.call(  # noqa: S603 - running the script is the purpose
                    [sys.executable, "-u", os.path.abspath(script)],
                    stdin=subprocess.DEVNULL,
                    stdout=output,
                    stderr=output,
                    env=self._script_environment | cluster,
                    timeout=self._time_limit_s,
                )
        except subprocess.TimeoutExpired:
            raise TimedOut(
                f"{script} did not end within {self._time_limit_s:g} s. Raise --time-limit"
            ) from None
        return f"{script} exited with status {status}:\n{tail(log.read_bytes())}" if status else ""

    def find_daemon(self, pid: int) -> Daemon | None:
        """Return the running daemon that is this process or one of its ancestors."""
        for daemon in self.daemons:
            if pid == daemon.pid or any(child.pid == pid for child in daemon.descendants()):
                return daemon
        return None

    def kill(self, daemons: Sequence[Daemon]) -> None:
        """Kill daemons with their tasks and programs, so that none can react to another's end."""
        for daemon in daemons:
            if daemon.is_running:
                daemon.pause()
        processes = [process for daemon in daemons for process in daemon.descendants()]
        for number in (signal.SIGSTOP, signal.SIGKILL):
            for process in reversed(processes):
                send(process, number)
        for daemon in daemons:
            daemon.kill()

    def restart(self) -> None:
        """Start the daemons that are down, without waiting for them."""
        for daemon in self.daemons:
            daemon.restart()


@contextlib.contextmanager
def open_testbed(root: Path, settings: Settings) -> Iterator[Testbed]:
    """Yield a running testbed in the new folder `root`, and remove both afterwards."""
    cleanup = contextlib.ExitStack()
    try:
        cleanup.callback(shutil.rmtree, root, ignore_errors=True)
        root.mkdir()
        supervisor = Supervisor(root, settings.allow_writes)
        cleanup.callback(supervisor.close)
        testbed = Testbed(root, settings, supervisor)
        cleanup.callback(testbed.cluster.close)
        cleanup.callback(lambda: testbed.kill(testbed.daemons))
        testbed.start()
        yield testbed
    finally:
        with _deferring_signals():
            cleanup.close()


@contextlib.contextmanager
def _deferring_signals() -> Iterator[None]:
    """Delay Ctrl-C and termination until the end of a `with` block."""
    is_main = threading.current_thread() is threading.main_thread()
    numbers = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP) if is_main else ()
    received: set[int] = set()
    handlers = {number: signal.signal(number, lambda n, _: received.add(n)) for number in numbers}
    try:
        yield
    finally:
        for number, handler in handlers.items():
            signal.signal(number, handler)
        for deferred in received:
            signal.raise_signal(deferred)


def tail(output: bytes) -> str:
    """Return the last lines of a process's output."""
    return "\n".join(output.decode(errors="replace").splitlines()[-TAIL_LINES_MAX:])
