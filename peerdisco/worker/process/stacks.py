"""Lets a node see the Python stacks of a task's process, without disturbing the task.

A signal would end a `sleep` or `poll` in C early, so the task's threads block both signals, and an
idle thread gets them. At ASK it takes the interpreter's lock and writes the stacks. If C code keeps
that lock, the node sends INSIST, whose handler needs none; that is safe only because no frame can
change then. A process that is not ready yet ignores both. The reader is `execution/stacks.py`.
"""

from __future__ import annotations

import _thread
import faulthandler
import os
import signal
import sys
import warnings
from collections.abc import Callable
from contextlib import suppress

ASK, INSIST = signal.SIGWINCH, signal.SIGURG
_ALL_BUT_INSIST = signal.valid_signals() - {INSIST}

TICK_S = 1.0
THREAD_STACK_BYTES = 256 << 10
"""Far below the default, since it counts against a job's `memory`."""


def serve_stacks(descriptor: int, tick: Callable[[], None]) -> None:
    """Write the stacks of all threads to a pipe, whenever the node asks.

    On Linux, the same thread also calls `tick` every TICK_S.
    """
    os.set_inheritable(descriptor, False)
    os.set_blocking(descriptor, False)
    faulthandler.register(INSIST, descriptor)
    # The thread inherits this mask, and so takes none of the signals that the task uses.
    blocked = signal.pthread_sigmask(signal.SIG_BLOCK, _ALL_BUT_INSIST)
    before = _thread.stack_size(THREAD_STACK_BYTES)
    with suppress(RuntimeError):  # the system has no thread left, which the task may not need
        _thread.start_new_thread(_await_stack_requests, (descriptor, tick))
    _thread.stack_size(before)
    signal.pthread_sigmask(signal.SIG_SETMASK, [*blocked, ASK, INSIST])
    # The idle thread holds no lock that a forked child could miss.
    warnings.filterwarnings("ignore", "This process .* is multi-threaded", DeprecationWarning)


def _await_stack_requests(descriptor: int, tick: Callable[[], None]) -> None:
    while True:
        with suppress(Exception):  # such as a lack of memory, which the task itself reports
            if _is_asked():
                faulthandler.dump_traceback(descriptor)
            else:
                tick()


def _is_asked() -> bool:
    if sys.platform == "linux":
        return signal.sigtimedwait([ASK], TICK_S) is not None
    return bool(signal.sigwait([ASK]))
