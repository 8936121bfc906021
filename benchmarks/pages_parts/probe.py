"""Runs the daemon, and logs everything that blocks its event loop.

    python -m pages_parts.probe FILE OPTIONS_OF_THE_DAEMON

Each callback, loop iteration and garbage collection that takes more than a few milliseconds of CPU
time is written as a line to FILE. A garbage collection blocks the loop in whichever thread it runs.
"""

import asyncio
import gc
import json
import sys
import time
from collections.abc import Callable
from typing import Any, TextIO

from peerdisco.cli import main

LOGGED_S_MIN = 0.002


def _describe_callback(handle: Any) -> str:
    """Return a readable name for an event loop callback.

    For a task, the name lists the coroutines in which the task is now waiting.
    """
    task = getattr(handle._callback, "__self__", None)
    if not isinstance(task, asyncio.Task):
        return getattr(handle._callback, "__qualname__", "callback")
    names = []
    step = task.get_coro()
    while hasattr(step, "cr_code"):
        names.append(step.__qualname__)
        step = step.cr_await
    return " > ".join(names[-3:])


def watch(file: TextIO) -> None:
    """Patch asyncio to log everything that blocks the event loop to `file`.

    This covers slow callbacks, slow loop iterations and garbage collections.
    """

    def write_line(kind: str, took_s: float, what: str) -> None:
        file.write(json.dumps([kind, 1000 * took_s, what]) + "\n")

    def add_timing(kind: str, run: Callable[[Any], None], name: Callable[[Any], str]) -> Any:
        def wrapper(self: Any) -> None:
            began = time.thread_time()
            before_s = collected_s
            run(self)
            if (took_s := time.thread_time() - began) > LOGGED_S_MIN:
                is_collection = collected_s - before_s > took_s / 2
                write_line(kind, took_s, "garbage collection" if is_collection else name(self))

        return wrapper

    collecting_since = collected_s = 0.0

    def on_collection(phase: str, _: object) -> None:
        nonlocal collecting_since, collected_s
        if phase == "start":
            collecting_since = time.thread_time()
        elif (took_s := time.thread_time() - collecting_since) > LOGGED_S_MIN:
            collected_s += took_s
            write_line("hold", took_s, "garbage collection")

    asyncio.Handle._run = add_timing("hold", asyncio.Handle._run, _describe_callback)
    asyncio.BaseEventLoop._run_once = add_timing(
        "turn", asyncio.BaseEventLoop._run_once, lambda _: ""
    )
    gc.callbacks.append(on_collection)


if __name__ == "__main__":
    with open(sys.argv.pop(1), "a", buffering=1) as holds:
        watch(holds)
        main()
