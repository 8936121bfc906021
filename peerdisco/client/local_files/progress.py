"""Shows the progress of a long upload, and tells the user how to avoid the upload."""

import math
import sys
import threading
import time
from contextlib import suppress

from peerdisco.client.jobs.progress import is_interactive
from peerdisco_common.units import size

QUIET_S = 3.0
"""An upload that ends within this time prints nothing."""
TERMINAL_PAUSE_S, LOG_PAUSE_S = 0.5, 30.0
ADVICE = (
    "peerdisco: sending local files that the cluster does not have yet. To avoid this wait, store "
    "them in a tag (peerdisco ddfs push), or use file:// URLs if all nodes share the folder.\n"
)


class UploadProgress:
    """Counts the bytes that any thread hashes or sends, and reports them on standard error."""

    def __init__(self, *, is_shown: bool) -> None:
        self._lock = threading.Lock()
        self._due = time.monotonic() + QUIET_S if is_shown and sys.stderr else math.inf
        self._hashed = self._sent = self._expected = 0
        self._width = 0
        """The length of the longest line so far, or 0 if nothing was shown."""

    def expect(self, count: int) -> None:
        """Announce bytes that will be sent. The size of compressed chunks is not known ahead."""
        with self._lock:
            self._expected = max(self._expected, self._sent) + count

    def add_hashed(self, count: int) -> None:
        with self._lock:
            self._hashed += count
            self._show_if_due()

    def add_sent(self, count: int) -> None:
        with self._lock:
            self._sent += count
            self._show_if_due()

    def close(self) -> None:
        if self._width:
            self._show("\n")

    def _show_if_due(self) -> None:
        if time.monotonic() >= self._due:
            self._due = time.monotonic() + (TERMINAL_PAUSE_S if is_interactive() else LOG_PAUSE_S)
            self._show("\r" if is_interactive() else "\n")

    def _show(self, ending: str) -> None:
        line = f"peerdisco: checked {size(self._hashed)}, sent {size(self._sent)}"
        if 0 < self._sent <= self._expected:
            line += f" of {size(self._expected)}"
        with suppress(OSError):  # The upload would mistake this for a network error.
            sys.stderr.write(("" if self._width else ADVICE) + line.ljust(self._width) + ending)
            sys.stderr.flush()
        self._width = max(self._width, len(line))
