"""Time that jumps: tests of code without sockets, processes and threads need not wait."""

import asyncio
import selectors

LATE_S = 1e-6
"""A timer fires a little late, as in a real loop."""


class _VirtualSelector(selectors.SelectSelector):
    now = 0.0

    def select(self, timeout=None):
        assert timeout is not None, "everybody waits for ever"
        self.now += timeout + LATE_S
        return []


class VirtualLoop(asyncio.SelectorEventLoop):
    """A loop whose clock jumps to the next timer instead of waiting for it."""

    def __init__(self):
        self._virtual = _VirtualSelector()
        super().__init__(self._virtual)

    def time(self):
        return self._virtual.now
