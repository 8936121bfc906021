"""Waits for a copy that an object store performs in the background.

No simulated store copies in the background.
"""

from collections.abc import Callable, Iterator

COPY_S_MAX = 900.0
"""The timeout for one background copy, in seconds."""
PAUSE_S_MIN = 0.05
PAUSE_S_MAX = 2.0


def wait_for_copy(target: str, is_complete: Callable[[], bool]) -> None:
    """Block until a copy is complete. Raises OSError if that takes too long."""
    import asyncio  # slow to import, and most programs need none

    from fsspec.asyn import get_loop, sync

    for pause_s in copy_pauses(target):
        if is_complete():
            return
        sync(get_loop(), asyncio.sleep, pause_s)  # in fsspec's loop, like all waits for a store


def copy_pauses(target: str) -> Iterator[float]:
    """Yield growing pauses between polls of a copy, and raise OSError after `COPY_S_MAX`."""
    waited_s = 0.0
    while waited_s < COPY_S_MAX:
        pause_s = min(PAUSE_S_MIN + waited_s / 4, PAUSE_S_MAX)
        yield pause_s
        waited_s += pause_s
    # No TimeoutError, which fsspec would replace with one that has no message.
    raise OSError(f"the store's copy to {target} is not complete after {COPY_S_MAX:g} s")
