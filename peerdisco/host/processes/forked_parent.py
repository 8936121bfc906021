"""Forks the workers' parent from an embedded node's process, so that both share their imports."""

import asyncio
import os
import socket
import tempfile
from pathlib import Path

from peerdisco.host.processes.leftovers import process_marker
from peerdisco.host.processes.task_processes import HostProcesses, WorkersParent
from peerdisco.host.socket_pairs import connect_to_child
from peerdisco.worker.__main__ import main
from peerdisco.worker.process.call_resources import raise_open_file_limit

POLL_S = 0.002
PATH_BYTES_MAX = 4096


class ForkedParent:
    """A child process that becomes the workers' parent once it is told the data directory.

    Create it while this process has no threads, and has the environment variables of a worker.
    """

    def __init__(self) -> None:
        raise_open_file_limit()
        self.is_unused = True
        self._status: int | None = None
        self._control, theirs = connect_to_child()
        self._process = os.fork()
        if not self._process:
            try:
                _become_parent(theirs)
            finally:
                os._exit(1)
        theirs.close()

    def begin(self, root: Path) -> WorkersParent:
        self.is_unused = False
        log = tempfile.TemporaryFile("ab+", dir=root, prefix="worker-")  # noqa: SIM115 - kept
        path = bytes(root).ljust(PATH_BYTES_MAX, b"\0")
        socket.send_fds(self._control, [path], [log.fileno()])
        self._control.setblocking(False)
        return WorkersParent(self, self._control, log)

    @property
    def returncode(self) -> int | None:
        if self._status is None and (ended := os.waitpid(self._process, os.WNOHANG))[0]:
            self._status = ended[1]
        return self._status

    async def wait(self) -> None:
        while self.returncode is None:  # noqa: ASYNC110 - The child ends within milliseconds.
            await asyncio.sleep(POLL_S)


def _become_parent(control: socket.socket) -> None:
    os.setsid()
    os.closerange(3, control.fileno())
    os.closerange(control.fileno() + 1, os.sysconf("SC_OPEN_MAX"))
    path, (log,), _, _ = socket.recv_fds(control, PATH_BYTES_MAX, 1, socket.MSG_WAITALL)
    os.chdir(path.rstrip(b"\0"))
    os.dup2(log, 1)
    os.dup2(log, 2)
    os.close(log)
    os.environ.update(process_marker(Path.cwd()))
    main([str(control.detach()), "0"])


class LazyProcesses(HostProcesses):
    """Starts the workers' parent only for the first task, and uses `forked` if it is unused."""

    def __init__(self, root: Path, forked: ForkedParent | None = None) -> None:
        super().__init__(root)
        self._forked = forked

    async def prepare(self) -> None:
        """Do nothing, because the node may run no task in this data directory."""

    async def _start_parent(self) -> WorkersParent:
        if self._forked is not None and self._forked.is_unused:
            return self._forked.begin(self._root)
        return await super()._start_parent()
