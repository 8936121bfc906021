"""Manages child processes: reports their exits to the node, and kills their orphans.

A task may start programs in sessions of their own, which a signal to its group does not reach. On
Linux, such a program is reparented to the nearest living *subreaper* once its parent is gone: to
the task as long as that runs, then to the process that started the task. So every child of this
process that it did not start is an orphan of a task, and is killed. On other systems, a program
with its own session escapes.
"""

import contextlib
import ctypes
import os
import select
import signal
import socket
import sys
from collections.abc import Iterator

from peerdisco.worker.process.handover import Descriptors, ProcessRequest, receive, report_status
from peerdisco.worker.process.priority import lower_priority

REAP_INTERVAL_S = 1.0
"""Children are also reaped at this interval, since a user's import may have taken over SIGCHLD."""

_PR_SET_PDEATHSIG = 1
_PR_SET_CHILD_SUBREAPER = 36
_PR_SET_NO_NEW_PRIVS = 38
_PR_CAP_AMBIENT, _PR_CAP_AMBIENT_CLEAR_ALL = 47, 4
_LIBC = ctypes.CDLL(None)


def die_with_parent(number: signal.Signals = signal.SIGKILL) -> bool:
    """Ask the kernel for a signal when the thread that started this process ends."""
    return _prctl(_PR_SET_PDEATHSIG, number)


def adopt_orphans() -> bool:
    """Become the parent of all orphaned descendants."""
    return _prctl(_PR_SET_CHILD_SUBREAPER, 1)


def withhold_privileges() -> None:
    """Prevent programs started from now on from gaining more privileges than their user has."""
    _prctl(_PR_SET_NO_NEW_PRIVS, 1)
    _prctl(_PR_CAP_AMBIENT, _PR_CAP_AMBIENT_CLEAR_ALL)


def children() -> list[int]:
    """Return the PIDs of this process's children, or an empty list if /proc does not list them."""
    pids: list[int] = []
    with contextlib.suppress(OSError):
        for thread in os.listdir("/proc/self/task"):
            with open(f"/proc/self/task/{thread}/children", "rb", buffering=0) as file:
                pids += map(int, file.readall().split())
    return pids


class Children:
    """Forks and reaps child processes on requests from `control`.

    The process must have no threads. With a `niceness`, the children get that lower CPU priority.
    """

    def __init__(self, control: socket.socket, niceness: int = 0) -> None:
        self._niceness = niceness
        adopt_orphans()
        self._control = control
        self._inherited = frozenset(children())  # started by an import, so not orphans
        self._running: dict[int, int | None] = {}
        self._woken, self._waker = os.pipe()
        for end in (self._woken, self._waker):
            os.set_blocking(end, False)
        signal.signal(signal.SIGCHLD, lambda *_: None)
        signal.set_wakeup_fd(self._waker, warn_on_full_buffer=False)

    def requests(
        self, idle_s: float | None = None
    ) -> Iterator[tuple[ProcessRequest, Descriptors | None]]:
        """Yield requests until the socket is closed, and reap children while waiting.

        With `idle_s` it also ends after that time without a request or a child.
        """
        poll = select.poll()
        poll.register(self._control, select.POLLIN)
        poll.register(self._woken, select.POLLIN)
        while True:
            timeout_s = REAP_INTERVAL_S if self._running else idle_s
            events = poll.poll(None if timeout_s is None else timeout_s * 1000)
            with contextlib.suppress(BlockingIOError):
                os.read(self._woken, 4096)
            self._reap()
            if any(descriptor == self._control.fileno() for descriptor, _ in events):
                request = receive(self._control)
                if request is None:
                    return
                yield request
            elif not events and not self._running:
                return

    def fork(self, status: int | None) -> int | None:
        """Fork a child process.

        Returns the child's PID in the parent, and None in the child. The child's start and end are
        reported to the file descriptor `status`.
        """
        sys.stdout.flush()
        sys.stderr.flush()
        parent = os.getpid()
        if pid := os.fork():
            self._running[pid] = status
            if status is not None:
                report_status(status, f"started {pid}")
            return pid
        self._running[0] = status
        self._become_child(parent)
        return None

    def kill(self, pid: int) -> None:
        """Kill a child process, unless it has already ended.

        The PID of an ended child may belong to another process by now.
        """
        if pid in self._running:
            _kill(pid)

    def end(self) -> None:
        """Kill all children, and the orphans that are adopted as they end."""
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
        while [pid for pid in children() or list(self._running) if _kill(pid)]:
            pid, _ = os.waitpid(-1, 0)
            self._running.pop(pid, None)

    def _become_child(self, parent: int) -> None:
        """Set up a newly forked child, and close the descriptors inherited from its parent.

        If they stayed open, the node would not notice when other processes end.
        """
        signal.set_wakeup_fd(-1)
        for number in (signal.SIGCHLD, signal.SIGTERM):
            signal.signal(number, signal.SIG_DFL)
        self._control.close()
        for descriptor in (self._woken, self._waker, *self._running.values()):
            if descriptor is not None:
                os.close(descriptor)
        os.setsid()
        die_with_parent()
        if os.getppid() != parent:  # the parent ended before `die_with_parent`
            os._exit(0)
        lower_priority(self._niceness)

    def _reap(self) -> None:
        has_ended = False
        with contextlib.suppress(ChildProcessError):
            while True:
                pid, status = os.waitpid(-1, os.WNOHANG)
                if not pid:
                    break
                has_ended = True
                status_pipe = self._running.pop(pid, None)
                if status_pipe is not None:
                    report_status(status_pipe, f"ended {os.waitstatus_to_exitcode(status)}")
                    os.close(status_pipe)
        if has_ended:
            for pid in children():
                if pid not in self._running and pid not in self._inherited:
                    _kill(pid)


def _kill(pid: int) -> bool:
    """Kill a process.

    Returns False if the process no longer exists, or belongs to another user, as it may after
    `sudo`.
    """
    with contextlib.suppress(ProcessLookupError, PermissionError):
        os.kill(pid, signal.SIGKILL)
        return True
    return False


def _prctl(option: int, value: int) -> bool:
    return hasattr(_LIBC, "prctl") and bool(_LIBC.prctl(option, value, 0, 0, 0) == 0)
