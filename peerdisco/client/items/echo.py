"""Shows the warnings and printed output of a job's remote calls in the client.

This text comes from the nodes and is untrusted. It is escaped, and no module or file that it names
is imported or opened. `node/coordination/state/captured_output.py` is the nodes' side.
"""

import re
import sys
import threading
import warnings
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from peerdisco.client.jobs.progress import is_interactive, printed_in
from peerdisco.spec.calls.call_warnings import CALL_WARNING, CALL_WARNS, CallWarning
from peerdisco_common.bounded import BoundedDict
from peerdisco_common.rest.jobs import DoneBatches, Said
from peerdisco_common.terminal import escape_line, escape_text

LINES_MAX = 1000
"""The maximum number of printed lines shown per job, unless `show_output` is True."""
WARNINGS_REMEMBERED_MAX = 1000

_shown: BoundedDict[CallWarning, None] = BoundedDict(WARNINGS_REMEMBERED_MAX)
"""The warnings already shown for any job. As in Python, each warning is shown only once."""

_COLOUR = re.compile(r"\x1b\[[0-9;]*m")


class Echo:
    """Shows the warnings and printed lines of one job's calls. This class is thread-safe.

    Attributes:
        show_output: Whether to show printed lines; None shows them in terminals and notebooks.
        after: The number of the last event seen.
    """

    def __init__(
        self,
        job: str,
        show_output: bool | None = False,
        how_to_see_more: str = "show_output=True shows further ones",
    ) -> None:
        if not (show_output is None or isinstance(show_output, bool)):
            raise TypeError(f"show_output takes True, False or None; got {show_output!r:.100}")
        self.show_output = show_output
        self.after = 0
        self._job = job
        self._how_to_see_more = how_to_see_more
        self._lines = 0
        self._lock = threading.RLock()

    @property
    def wants_lines(self) -> bool:
        if self.show_output is not None:
            return self.show_output
        with suppress(Exception):  # the program may have closed or replaced its standard error
            return self._lines <= LINES_MAX and is_interactive()
        return False

    def show(self, page: DoneBatches) -> None:
        """Show the new warnings and lines in a poll response. This never raises an exception."""
        self.show_events(page.said, lacks_lines=page.lacks_lines)

    def show_events(self, events: Sequence[Said], *, lacks_lines: bool) -> None:
        """Show the warnings and printed lines that have not been shown yet.

        `lacks_lines` means that some earlier printed lines were dropped.
        """
        if not events:
            return
        with self._lock:
            new = [event for event in events if event.number > self.after]
            self.after = max(self.after, events[-1].number)
            lines = []
            if lacks_lines and len(new) == len(events):
                lines.append("(lines of output omitted here)")
            for event in new:
                if (line := printed_in(event)) is None:
                    self._write(lines)
                    lines = []
                    with suppress(Exception):
                        self._warn(event.text)
                elif not line.startswith(CALL_WARNS):
                    lines.append(line)  # the others are shown as warnings
            self._write(lines)

    def _write(self, lines: list[str]) -> None:
        allowed = len(lines) if self.show_output else LINES_MAX - self._lines
        if not lines or allowed < 0:
            return
        self._lines += len(lines)
        text = "".join(f"{_render_line(line)}\n" for line in lines[:allowed])
        if len(lines) > allowed:
            text += (
                f"peerdisco: job {self._job}: its functions have printed {LINES_MAX:,} lines; "
                f"{self._how_to_see_more}\n"
            )
        with suppress(Exception):
            sys.stderr.write(text)
            sys.stderr.flush()

    def _warn(self, text: str) -> None:
        warning = CallWarning.of_event(text)
        if warning is None:  # a notice, such as that there are too many warnings
            rest = escape_line(text.removeprefix(CALL_WARNING))
            sys.stderr.write(f"peerdisco: job {self._job}: {rest}\n")
            return
        category = _find_loaded_category(warning.category)
        if warning in _shown or _is_ignored(warning, category or UserWarning):
            return
        _shown[warning] = None
        message = warning.message if category else f"{warning.category}: {warning.message}"
        # A filter could make `warnings.warn` raise. The empty source line avoids a file lookup.
        instance = Warning(escape_text(message))
        file = escape_line(warning.file)
        warnings.showwarning(instance, category or UserWarning, file, warning.line, None, "")


def _render_line(line: str) -> str:
    """Remove colours from a line, and keep only the text after its last carriage return."""
    return escape_text(_COLOUR.sub("", line).rstrip("\r").rpartition("\r")[2])


def _find_loaded_category(name: str) -> type[Warning] | None:
    module, _, class_name = name.rpartition(".")
    category = getattr(sys.modules.get(module or "builtins"), "__dict__", {}).get(class_name)
    return category if isinstance(category, type) and issubclass(category, Warning) else None


def _is_ignored(warning: CallWarning, category: type[Warning]) -> bool:
    """Return True if the program's warning filters ignore a warning."""
    for action, message, kind, module, line in tuple(warnings.filters):
        is_here = _matches(module, warning.module) and line in (0, warning.line)
        if is_here and issubclass(category, kind) and _matches(message, warning.message):
            return action == "ignore"
    return False


def _matches(pattern: Any, text: str) -> bool:
    """Return True if the pattern of a warning filter matches `text`.

    The pattern may be a regular expression, None, or a plain string as in Python's default filters.
    """
    return pattern in (None, text) or bool(not isinstance(pattern, str) and pattern.match(text))
