"""Commands that are ended from outside clean up first."""

from __future__ import annotations

import os
import signal
import sys
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

ENDS = ("SIGTERM", "SIGHUP")
"""Signals that end a command from outside; not every system has the second."""
REPEAT_S = 0.2


@contextmanager
def ended_in_order() -> Iterator[None]:
    """Let signals end the block like errors, so that its temporary files are removed."""
    ends = [getattr(signal, name) for name in ENDS if hasattr(signal, name)]
    # Signals that are ignored, as under `nohup`, stay ignored.
    taken = [number for number in ends if signal.getsignal(number) is signal.SIG_DFL]
    handled = []

    def end(number: int, _: object) -> None:
        handled.append(number)
        sys.exit(128 + number)

    for number in taken:
        signal.signal(number, end)
    try:
        with _repeated(taken, handled):
            yield
    finally:
        for number in taken:
            signal.signal(number, signal.SIG_DFL)


@contextmanager
def _repeated(numbers: Sequence[int], handled: Sequence[int]) -> Iterator[None]:
    """Send such a signal again until its handler runs.

    One that arrives just before a blocking read does not interrupt it, and Python calls the handler
    only afterwards: without this, a command that reads a pipe might never end.
    """
    if not hasattr(signal, "pthread_kill"):
        yield
        return
    main = threading.get_ident()
    arrived, arrival = os.pipe()
    os.set_blocking(arrival, False)

    def repeat() -> None:
        while number := os.read(arrived, 1):
            while number[0] in numbers:
                time.sleep(REPEAT_S)  # noqa: TID251 - in a thread
                if handled:
                    break
                signal.pthread_kill(main, number[0])
        os.close(arrived)

    before = signal.set_wakeup_fd(arrival, warn_on_full_buffer=False)
    threading.Thread(target=repeat, daemon=True).start()
    try:
        yield
    finally:
        signal.set_wakeup_fd(before)
        os.close(arrival)
