"""The event loop of an embedded node in a program that gevent has patched.

gevent's threads are greenlets in one real thread. Recent versions of asyncio rely on real threads
in two places, where the node would hang.
"""

import asyncio
import contextlib
import os
import sys
import threading
from collections.abc import Callable
from contextvars import Context
from typing import Any

UNKNOWN_EXIT_CODE = 255
"""The code that asyncio reports for a child process that something else has already waited for."""


def is_patched_by_gevent() -> bool:
    """Return True if this program's threads are gevent's greenlets."""
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and bool(monkey.is_module_patched("threading"))


class GeventLoop(asyncio.SelectorEventLoop):
    """An event loop that never blocks the other greenlets, and that they can wake."""

    def __init__(self) -> None:
        self._own_greenlet = threading.get_ident()
        super().__init__()
        # Without pidfds, asyncio's own watcher blocks in `os.waitid`, which gevent does not patch.
        self._watcher = _ChildWatcher(self)

    def call_soon[*Ts](
        self, callback: Callable[[*Ts], object], *args: *Ts, context: Context | None = None
    ) -> asyncio.Handle:
        # asyncio takes an executor's greenlet for the loop's thread, and would not wake the loop.
        if threading.get_ident() != self._own_greenlet:
            return self.call_soon_threadsafe(callback, *args, context=context)
        return super().call_soon(callback, *args, context=context)


class _ChildWatcher:
    """Waits for each child process in a greenlet of its own."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop

    def add_child_handler(self, pid: int, callback: Callable[..., object], *arguments: Any) -> None:
        """Call `callback` with the process's ID and exit code, once that process has ended."""

        def wait() -> None:
            try:
                _, status = os.waitpid(pid, 0)
                exit_code = os.waitstatus_to_exitcode(status)
            except ChildProcessError:
                exit_code = UNKNOWN_EXIT_CODE
            with contextlib.suppress(RuntimeError):  # The event loop has already ended.
                self._loop.call_soon_threadsafe(callback, pid, exit_code, *arguments)

        threading.Thread(target=wait, daemon=True).start()
