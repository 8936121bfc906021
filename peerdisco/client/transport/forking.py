"""Resets state that a forked child must not share with its parent.

`multiprocessing` forks on Linux by default. The child inherits three things that it must not use:
connections, on which it would read its parent's responses; locks, possibly held by threads that
do not exist in the child; and the operation ids by which the cluster recognises retried changes.
"""

import atexit
import os
import threading
import weakref
from collections.abc import Callable
from typing import Protocol


class Renewable(Protocol):
    """An object with state that a forked child must reset."""

    def renew(self) -> None:
        """Reset this object in a newly forked child, where no other thread is running yet."""


_registered: weakref.WeakSet[Renewable] = weakref.WeakSet()


def renew_in_children(owner: Renewable) -> None:
    """Register an object to be reset with `renew` in every child process forked while it exists."""
    _registered.add(owner)


class ModuleLock:
    """A process-wide lock that is automatically released in a forked child."""

    def __init__(self) -> None:
        self.renew()
        renew_in_children(self)

    def renew(self) -> None:
        """Replace the lock with a new, unlocked one, regardless of which thread held it."""
        self._lock = threading.Lock()

    def try_acquire(self) -> bool:
        """Take the lock and return True, or return False at once if another caller holds it."""
        return self._lock.acquire(blocking=False)

    def release(self) -> None:
        self._lock.release()

    def __enter__(self) -> None:
        self._lock.acquire()

    def __exit__(self, *_: object) -> None:
        self._lock.release()


def at_exit(close: Callable[[], object]) -> None:
    """Call `close` at exit, while threads can still run. The hook registered last runs first.

    `atexit` runs too late, because thread pools refuse work by then.
    This uses the private hook that those pools use, and falls back to `atexit`.
    """
    process = os.getpid()

    def close_own() -> None:
        if os.getpid() == process:  # not when a forked child exits
            close()

    register = getattr(threading, "_register_atexit", atexit.register)
    register(close_own)


def _renew_all() -> None:
    for owner in tuple(_registered):
        owner.renew()


if hasattr(os, "register_at_fork"):  # Windows has no fork
    os.register_at_fork(after_in_child=_renew_all)

PICKLING = ModuleLock()
"""The lock to hold while pickling, because cloudpickle's registry of by-value modules is global."""
