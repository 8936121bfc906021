"""Lets a node see the Python stacks of a task's process, without disturbing the task.

A signal would end a `sleep` or `poll` in C early, so an idle thread gets both signals. At ASK it
takes the interpreter's lock and writes the stacks. If C code keeps that lock, the node sends
INSIST, whose handler needs none; that is safe only because no frame can change then. A process that
is not ready yet ignores both. The reader is `runner/stacks.py`.

On Linux the node sends them to that very thread, whose id is the pipe's first line. Elsewhere the
task's threads block them, at the price that the task's programs inherit this.
"""

import _signal  # type: ignore[import-not-found]  # `signal` makes slow enums
import _thread
import faulthandler
import os
import re
import signal
import sys
import time
import warnings
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

ASK, INSIST = signal.SIGWINCH, signal.SIGURG
_ALL_BUT_INSIST = signal.valid_signals() - {INSIST}
_BLOCKED_BY_TASKS = () if sys.platform == "linux" else (ASK, INSIST)
LISTENER = b"listener "
"""Begins the line with the idle thread's id."""
_FORK_WARNING = re.compile("This process .* is multi-threaded", re.IGNORECASE)
"""Compiled here, so that each task process finds it in the cache of `re`."""

TICK_S = 1.0
THREAD_STACK_BYTES = 256 << 10
"""Far below the default, since it counts against a job's `memory`."""

PROGRAM_END = "End of the program's stacks\n"
"""Separates the stacks of a run's program from those of the task that has started it."""
PROGRAM_WAIT_S = 0.5
PROGRAM_POLL_S = 0.02
"""How long a program has to write its stacks after each signal, and how often they are read."""
PROGRAM_BYTES_MAX = 48 << 10
"""Leaves room for the task's own stacks in the pipe to the node."""
_OUTERMOST_FRAME = b'"<string>", line 1 in <module>\n'

_programs: list[_Program] = []


def serve_stacks(
    descriptor: int, tick: Callable[[], None], of_calls: Callable[[], str] = str
) -> None:
    """Start a thread that writes this process's stack traces to a pipe when the node asks.

    The output contains the stacks of all threads, and the text that `of_calls` returns.

    On Linux, the same thread also calls `tick` every TICK_S.
    """
    os.set_inheritable(descriptor, False)
    os.set_blocking(descriptor, False)
    faulthandler.register(INSIST, descriptor)
    # The thread inherits this mask, and so takes none of the signals that the task uses.
    blocked = _signal.pthread_sigmask(signal.SIG_BLOCK, _ALL_BUT_INSIST)
    before = _thread.stack_size(THREAD_STACK_BYTES)
    with suppress(RuntimeError):  # the system has no thread left, which the task may not need
        _thread.start_new_thread(_await_stack_requests, (descriptor, tick, of_calls))
    _thread.stack_size(before)
    _signal.pthread_sigmask(signal.SIG_SETMASK, [*blocked, *_BLOCKED_BY_TASKS])
    # The idle thread holds no lock that a forked child could miss.
    warnings.filterwarnings("ignore", _FORK_WARNING.pattern, DeprecationWarning)


def send_request(pid: int, listener: int, number: int) -> None:
    """Signal a task's process to write its stack traces.

    The node calls this. `number` is the signal, ASK or INSIST. `listener` is the ID of the thread
    that waits for the signal, or 0 if that ID is not known yet.
    """
    if _BLOCKED_BY_TASKS:
        os.kill(pid, number)
    elif listener:
        import ctypes  # only a node that is asked for a stack needs it

        if (tgkill := getattr(ctypes.CDLL(None), "tgkill", None)) is not None:
            tgkill(pid, listener, number)
        else:  # as with musl; Linux prefers the named thread to the others
            os.kill(listener, number)


@contextmanager
def showing_program(pid: int, descriptor: int) -> Iterator[None]:
    """Include a child program's stack traces in this process's reports, during the block.

    `descriptor` is one end of a pipe. The program passes the other end to `serve_stacks`.
    """
    _programs.append(_Program(pid, descriptor))
    try:
        yield
    finally:
        _programs.pop()


class _Program:
    """Asks a child process for its stacks, in the same way as the node asks this process."""

    def __init__(self, pid: int, descriptor: int) -> None:
        os.set_blocking(descriptor, False)
        self._pid = pid
        self._descriptor = descriptor
        self._listener = 0

    def read_stacks(self) -> bytes:
        self._read()  # a late response to an earlier request
        dump = b""
        for number in (ASK, INSIST):
            send_request(self._pid, self._listener, number)
            deadline = time.monotonic() + PROGRAM_WAIT_S
            while _OUTERMOST_FRAME not in dump and time.monotonic() < deadline:
                time.sleep(PROGRAM_POLL_S)  # noqa: TID251 - a task's own process
                dump += self._read()
            if dump:
                return dump[-PROGRAM_BYTES_MAX:] + PROGRAM_END.encode()
        return b""

    def _read(self) -> bytes:
        data = b""
        with suppress(BlockingIOError):
            data = os.read(self._descriptor, 1 << 16)
        if data.startswith(LISTENER):
            line, _, data = data.partition(b"\n")
            self._listener = int(line.removeprefix(LISTENER))
        return data


def _await_stack_requests(
    descriptor: int, tick: Callable[[], None], of_calls: Callable[[], str]
) -> None:
    if not _BLOCKED_BY_TASKS:
        with suppress(OSError):
            os.write(descriptor, b"%s%d\n" % (LISTENER, _thread.get_native_id()))
    while True:
        with suppress(Exception):  # such as a lack of memory, which the task itself reports
            if _is_asked():
                for program in _programs:
                    os.write(descriptor, program.read_stacks())
                os.write(descriptor, of_calls().encode(errors="backslashreplace"))
                faulthandler.dump_traceback(descriptor)
            else:
                tick()


def _is_asked() -> bool:
    if sys.platform == "linux":
        return signal.sigtimedwait([ASK], TICK_S) is not None
    return bool(signal.sigwait([ASK]))
