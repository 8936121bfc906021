"""Prints a job's events, including what its functions print, while a program waits for it."""

import json
import sys
from typing import Any

from peerdisco.client.jobs.progress import Lines
from peerdisco_common.terminal import escape_line


class EventMonitor:
    """Prints a job's new events each time it is refreshed.

    Args:
        job: A Disco-compatible `Job`.
        format: If false or empty, nothing is printed. With "json", each event is a line of JSON on
            standard output. Any other value prints plain lines on standard error.
    """

    def __init__(self, job: Any, format: Any = None) -> None:  # noqa: A002 - Disco's name
        self.is_enabled = bool(format)
        self._job = job
        self._is_json = format == "json"
        self._offset = 0
        self._lines = Lines()

    def refresh(self) -> None:
        """Print the events since the last call."""
        if not self.is_enabled:
            return
        for offset, event in self._job.events(self._offset):
            self._offset = offset
            if self._is_json:
                print(json.dumps(event), flush=True)
            else:
                sys.stderr.write(" ".join(map(escape_line, event)) + "\n")
        if not self._is_json:
            self._lines.update(self._job._native.status())  # noqa: SLF001 - it serves Job
