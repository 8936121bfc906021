"""Resets state that a forked child must not share with its parent.

`multiprocessing` forks on Linux by default. The child inherits three things that it must not use:
connections, on which it would read its parent's responses; locks, possibly held by threads that
do not exist in the child; and the operation ids by which the cluster recognises retried changes.
"""

from __future__ import annotations

import atexit
import os
import threading
import weakref
from collections.abc import Callable
from typing import Protocol


class Renewable(Protocol):
    """An object with state that a forked child must reset."""

    def renew(self) -> None:
        """Reset to the initial state; no other thread uses the object yet."""


_registered: weakref.WeakSet[Renewable] = weakref.WeakSet()


def renew_in_children(owner: Renewable) -> None:
    """Reset an object in every child that is forked during its lifetime."""
    _registered.add(owner)


class ModuleLock:
    """A process-wide lock that is free in a forked child."""

    def __init__(self) -> None:
        self.renew()
        renew_in_children(self)

    def renew(self) -> None:
        """Replace the lock by a free one, whichever thread held it."""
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

    `atexit` is too late: thread pools, such as an embedded node's, refuse work by then. The hook
    that those pools use is private, so `atexit` is the fallback.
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
"""Held while pickling, since cloudpickle's registry of by-value modules is global."""
