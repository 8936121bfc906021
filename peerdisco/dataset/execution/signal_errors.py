"""Preserves exceptions from the program's signal handlers during an in-process query.

DuckDB replaces such an exception with `RuntimeError("Query interrupted")`, and drops the original.
Ctrl-C, or `sys.exit` in a handler of SIGTERM, would then look like a failed query.
"""

import signal
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType


@contextmanager
def preserved_signal_errors() -> Iterator[None]:
    """If a signal handler raises an exception in this block, end the block with that exception."""
    is_main = threading.current_thread() is threading.main_thread()  # Handlers run only there.
    numbers = map(int, signal.valid_signals() if is_main else ())
    installed = {number: signal.getsignal(number) for number in numbers}
    handlers = {number: handler for number, handler in installed.items() if callable(handler)}
    errors: list[BaseException] = []

    def call_handler(number: int, frame: FrameType | None) -> None:
        try:
            handlers[number](number, frame)
        except BaseException as error:
            errors.append(error)
            raise

    try:
        for number in handlers:
            signal.signal(number, call_handler)
        yield
    finally:
        for number, handler in handlers.items():
            if signal.getsignal(number) is call_handler:  # A handler may have replaced itself.
                signal.signal(number, handler)
        if errors:
            raise errors[-1] from None
