"""Runs a cluster of real daemons, each in its own network namespace if possible.

With namespaces every daemon has its own address and its REST port speaks TLS, as between real
machines; without, all are on loopback. All know the cluster's secret from the start, so they need
only addresses to join. `open_cluster` removes everything at the end.
"""

import contextlib
import os
import secrets
import shutil
import ssl
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from cryptography.hazmat.primitives.serialization import Encoding

from peerdisco.client.cluster import Cluster as Rest
from peerdisco.client.target import Target
from peerdisco.client.transport.session import Session
from peerdisco.errors import PeerdiscoError, TimedOut
from peerdisco.node.access.client_access import PURPOSE
from peerdisco.node.joining.joining import join_token
from peerdisco.security.certificates import authority_certificate
from peerdisco.security.names import fingerprint
from peerdisco.security.secrets import SECRET_BYTES, ClusterSecret
from peerdisco.security.tokens import make_grant
from peerdisco_common.rest.messages import MemberList, MemberState
from peerdisco_sim.real.abilities import Abilities
from peerdisco_sim.real.daemons import RUN_VARIABLE, Daemon, Launch
from peerdisco_sim.real.descendants import end_marked, find_marked
from peerdisco_sim.real.namespaces import PREFIX, Host, Switch
from peerdisco_sim.real.power import PowerDisk

START_S_MAX = 60.0
JOIN_S_MAX = 180.0
GRANT_LIFE_S = 7 * 86400.0
RETRY_FOR_S = 60.0
POLL_S = 0.1


class RealCluster:
    """A cluster of real peerdisco daemons, with a separate network host for its clients.

    Attributes:
        daemons: By name, "n1" first.
        client_host: The clients' host; None for loopback.
    """

    def __init__(
        self, root: Path, switch: Switch | None, abilities: Abilities, launch: Launch | None = None
    ) -> None:
        self._launch = launch
        self.daemons: dict[str, Daemon] = {}
        self.client_host: Host | None = switch.add() if switch is not None else None
        self._root = root
        self._switch = switch
        self._abilities = abilities
        self._secret = ClusterSecret(secrets.token_bytes(SECRET_BYTES))
        self._authority = authority_certificate(self._secret)
        self._grant = make_grant(
            self._secret, PURPOSE, _expiry(), secrets.token_bytes(8)
        )  # fmt: skip

    def start(self, count: int) -> None:
        """Start `count` daemons. Call `wait_settled` to wait until they form one cluster."""
        for _ in range(count):
            self.add()

    def add(self, *options: str) -> Daemon:
        """Start a daemon with extra command-line options, and let it join the cluster."""
        name = f"n{len(self.daemons) + 1}"
        host = self._switch.add() if self._switch is not None else None
        disk = None if self._abilities.no_power else PowerDisk(self._root, name)
        daemon = Daemon(name, self._root, host, disk, options, self._launch)
        others = list(self.daemons.values())[:3]
        self.daemons[name] = daemon
        if disk is not None:
            disk.make()
        daemon.prepare(self._secret)
        addresses = tuple(other.peer_address for other in others)
        daemon.start(
            join_token(self._secret, addresses, _expiry(), secrets.token_bytes(8))
            if others
            else None
        )
        if not others:
            self.wait(lambda: self._responds(daemon), START_S_MAX, f"{name} did not start")
        return daemon

    def rest(self, first: int = 0) -> Rest:
        """Create a REST client that knows all daemons. Call this on the clients' host.

        The client prefers the daemon at index `first`, modulo the number of daemons.
        """
        known = [daemon.http_address for daemon in self.daemons.values()]
        first %= len(known)
        addresses = (*known[first:], *known[:first])
        if self._switch is None:
            target = Target(addresses)
        else:
            mark = fingerprint(self._authority.public_bytes(Encoding.DER))
            target = Target(addresses, mark, self._grant)
        return Rest(Session(target, retry_timeout_s=RETRY_FOR_S))

    def ask[T](self, daemon: Daemon, path: str, response_type: type[T]) -> T:
        """Send a GET request to one daemon and decode the response. Raises OSError on failure."""
        token = self._grant if self._switch is not None else ""
        return daemon.ask(path, response_type, self._context(), token)

    def settled(self) -> str:
        """Check that all daemons see each other as alive and storing data.

        Returns "" if they do, or else the reason why not.
        """
        for daemon in self.daemons.values():
            if not daemon.is_running:
                return f"{daemon.name} is down:\n{daemon.tail()}"
        for daemon in self.daemons.values():
            try:
                members = self.ask(daemon, "/api/v1/members", MemberList).members
            except OSError as error:
                return str(error)
            good = [m for m in members if m.state is MemberState.ALIVE and m.storage]
            if len(good) != len(self.daemons):
                return f"{daemon.name} sees {len(good)} of {len(self.daemons)} members"
        return ""

    def wait_settled(
        self, seconds: float = JOIN_S_MAX, meanwhile: Callable[[], None] = lambda: None
    ) -> None:
        """Wait until all daemons see each other alive and storing data. Raises TimedOut."""

        def is_settled() -> bool:
            meanwhile()
            return not self.settled()

        self.wait(is_settled, seconds, "the cluster does not settle", self.settled)

    def wait(
        self,
        holds: Callable[[], bool],
        seconds: float,
        failure: str,
        explain: Callable[[], str] = lambda: "",
    ) -> None:
        """Poll until `holds()` returns True, or raise TimedOut after `seconds`.

        The error's message consists of `failure` and the result of `explain()`.
        """
        deadline = time.monotonic() + seconds
        while not holds():
            if time.monotonic() > deadline:
                raise TimedOut(f"{failure} in {seconds:.0f} s: {explain()}")
            time.sleep(POLL_S)

    def processes(self, *marks: str) -> dict[int, str]:
        """Return the command lines of the daemons and their descendants, by process ID.

        `marks` restricts the result to processes with these `NAME=value` environment entries.
        """
        return find_marked(f"{RUN_VARIABLE}={self._root}", *marks)

    def close(self) -> None:
        """Kill every daemon and remove its resources. Idempotent."""
        for daemon in self.daemons.values():
            daemon.close()
        end_marked(f"{RUN_VARIABLE}={self._root}")

    def _responds(self, daemon: Daemon) -> bool:
        if not daemon.is_running:
            raise PeerdiscoError(f"{daemon.name} exited during startup:\n{daemon.tail()}")
        with contextlib.suppress(OSError):
            self.ask(daemon, "/api/v1/members", MemberList)
            return True
        return False

    def _context(self) -> ssl.SSLContext | None:
        if self._switch is None:
            return None
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(
            cadata=self._authority.public_bytes(Encoding.PEM).decode("ascii")
        )
        return context


@contextlib.contextmanager
def open_cluster(abilities: Abilities, switch: Switch | None = None) -> Iterator[RealCluster]:
    """Yield an empty cluster of real daemons.

    On exit, the daemons, their files and the virtual network switch are removed.
    """
    root = Path(tempfile.mkdtemp(prefix=f"{PREFIX}-"))
    with contextlib.ExitStack() as stack:
        stack.callback(shutil.rmtree, root, ignore_errors=True)
        if switch is None and not abilities.no_network:
            switch = Switch(f"{PREFIX}{os.getpid()}")
        if switch is not None:
            stack.callback(switch.close)
            switch.open()
        cluster = RealCluster(root, switch, abilities)
        stack.callback(cluster.close)
        yield cluster


def _expiry() -> float:
    return time.time() + GRANT_LIFE_S
