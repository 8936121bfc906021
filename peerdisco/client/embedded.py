"""Starts a one-node cluster for this program, on request or if no other is found.

The node has its own process, which ends with the program. It has no fault tolerance, and prints a
notice when it starts. Next: `peerdisco/node/startup/embedded_process.py`.
"""

import errno
import json
import os
import socket
import subprocess
import sys
from contextlib import suppress
from http.client import HTTPResponse

from peerdisco.client.errors import NoCluster, Unavailable
from peerdisco.client.target import Target
from peerdisco.client.transport.connection import Connection, NodeRequest
from peerdisco.client.transport.forking import ModuleLock, at_exit
from peerdisco.client.transport.session import Session
from peerdisco.errors import PeerdiscoError
from peerdisco.host.processes.variables import worker_variables
from peerdisco.host.socket_pairs import connect_to_child
from peerdisco.node.startup.platforms import require_node_platform
from peerdisco_common.addresses import format_address

MODULE = "peerdisco.node.startup.embedded_process"
START_TIMEOUT_S = 60.0
STOP_TIMEOUT_S = 40.0
"""How long a program's exit waits for the node's clean-up. The next program continues it."""
ABOUT_ALL_TAGS = tuple(
    f"/api/v1/{name}" for name in ("gc", "lost-files", "quotas", "scrub", "storage", "usage")
)
"""These requests name no tag, but their answers would be wrong without the stored tags."""
STOPPED = (
    "the embedded node has stopped, and has printed the reason unless it was killed. If its disk "
    "is full, free some space, and the node will continue. Otherwise, restart this program. "
    "The node also stops before the handlers of `atexit` run."
)


class EmbeddedSession(Session):
    """Starts an embedded node, and sends requests to it. Raises PeerdiscoError if it cannot start.

    Args:
        peer: The value of `peer` that has selected the node.
        why: The start of the notice.
    """

    def __init__(self, peer: str, why: str) -> None:
        require_node_platform("an embedded node")
        self._program = os.getpid()
        self._sending = ModuleLock()
        self._control, theirs = connect_to_child()
        arguments = (str(theirs.fileno()), str(self._program), peer)
        try:
            with theirs:
                self._process = subprocess.Popen(  # noqa: S603 - our own interpreter
                    [sys.executable, "-P", "-m", MODULE, *arguments],
                    stdin=subprocess.DEVNULL,
                    stdout=subprocess.DEVNULL,
                    env=worker_variables(),
                    pass_fds=(theirs.fileno(),),
                    start_new_session=True,  # Ctrl-C is meant for the program.
                )
            at_exit(self._stop)
            self._control.settimeout(START_TIMEOUT_S)
            with self._control.makefile("rb") as lines:
                answer = json.loads(lines.readline() or '"its process has ended"')
            if isinstance(answer, str):
                raise ChildProcessError(answer)  # noqa: TRY301 - It is reported like any OSError.
        except BaseException as error:
            self._control.close()  # The node then ends by itself.
            if isinstance(error, OSError):
                raise PeerdiscoError(f"the embedded node did not start: {error}") from None
            raise
        super().__init__(Target((tuple(answer),)))
        self.is_embedded = True
        self._share_environment()
        os.register_at_fork(before=self._share_environment)  # The child may submit jobs.
        sys.stderr.write(
            f"peerdisco: {why}started an embedded node at http://{format_address(tuple(answer))}, "
            "which stops when this program exits\n"
        )

    def _send(self, request: NodeRequest) -> tuple[Connection, HTTPResponse]:
        if request.path.startswith(ABOUT_ALL_TAGS):
            self.command("GET", "/api/v1/tags", query={"limit": 1})
        elif request.method == "POST" and request.path.startswith("/api/v1/jobs"):
            self._share_environment()
        try:
            return super()._send(request)
        except (NoCluster, Unavailable) as error:
            with socket.socket() as probe:
                if probe.connect_ex(self.addresses[0]) == errno.ECONNREFUSED:
                    raise type(error)(STOPPED) from error
            raise

    def _share_environment(self) -> None:
        """Give this program's environment variables to the node, for the jobs that follow."""
        if os.getpid() == self._program:
            self._tell(dict(os.environ))

    def _tell(self, value: object) -> None:
        # The first newline ends a line that an interrupt has cut short.
        with self._sending, suppress(OSError):
            self._control.sendall(f"\n{json.dumps(value)}\n".encode())

    def _stop(self) -> None:
        with self._control, suppress(subprocess.TimeoutExpired):
            self._tell(None)
            # The node's end closes the socket. Waiting for the process alone would have to poll.
            with suppress(OSError):
                self._control.settimeout(STOP_TIMEOUT_S)
                self._control.recv(1)
            self._process.wait(1)
