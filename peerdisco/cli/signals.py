"""Lets a command clean up when it is terminated by a signal."""

import os
import signal
import sys
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

TERMINATION_SIGNALS = ("SIGTERM", "SIGHUP")
"""The signals that end a command; not every system has SIGHUP."""
REPEAT_S = 0.2


@contextmanager
def exit_on_signals() -> Iterator[None]:
    """Turn termination signals into SystemExit, so that the block removes its temporary files."""
    available = [getattr(signal, name) for name in TERMINATION_SIGNALS if hasattr(signal, name)]
    # Signals that are ignored, as under `nohup`, stay ignored.
    taken = [number for number in available if signal.getsignal(number) is signal.SIG_DFL]
    handled = []

    def end(number: int, _: object) -> None:
        handled.append(number)
        sys.exit(128 + number)

    for number in taken:
        signal.signal(number, end)
    try:
        with _redeliver_signals(taken, handled):
            yield
    finally:
        for number in taken:
            signal.signal(number, signal.SIG_DFL)


@contextmanager
def _redeliver_signals(numbers: Sequence[int], handled: Sequence[int]) -> Iterator[None]:
    """Repeat a termination signal until its handler runs.

    A signal that arrives just before a blocking read does not interrupt it, and Python calls the
    handler only afterwards, so a command that reads a pipe might never end.
    """
    if not hasattr(signal, "pthread_kill"):
        yield
        return
    main = threading.get_ident()
    read_end, write_end = os.pipe()
    os.set_blocking(write_end, False)

    def repeat() -> None:
        while number := os.read(read_end, 1):
            while number[0] in numbers:
                time.sleep(REPEAT_S)  # noqa: TID251 - in a thread
                if handled:
                    break
                signal.pthread_kill(main, number[0])
        os.close(read_end)

    before = signal.set_wakeup_fd(write_end, warn_on_full_buffer=False)
    threading.Thread(target=repeat, daemon=True).start()
    try:
        yield
    finally:
        signal.set_wakeup_fd(before)
        os.close(write_end)
