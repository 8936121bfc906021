"""`Advisor`: warns about code in a run's program that would cause problems later."""

from __future__ import annotations

import inspect
import os
import traceback
from collections.abc import Sequence
from types import FrameType

from peerdisco.client.runs.constants import Constant, name_constant
from peerdisco.client.runs.current import Attempt
from peerdisco.client.runs.volatile import VolatileValues

WARNINGS_MAX = 20
VALUE_CHARACTERS_MAX = 80


class Advisor:
    """Prints each kind of warning once for each line of the program."""

    def __init__(self, attempt: Attempt) -> None:
        self.volatile = VolatileValues(attempt)
        self._folder = attempt.folder
        self._warned: set[tuple[str, str]] = set()

    def check_constants(self, action: str, constants: Sequence[Constant]) -> None:
        """Warn if a request contains a value that would change if the program were restarted."""
        if found := self.volatile.find(constants):
            (path, value), phrase = found
            shown = str(value) if len(str(value)) <= VALUE_CHARACTERS_MAX else ""
            self.warn(
                "constants",
                f"{name_constant(path)}{shown and f' ({shown})'} {phrase}. If a restarted program "
                f"computes another value, the run will fail when it tries to {action}. Use "
                "peerdisco.run_time() for the time, and peerdisco.once(function) for other values "
                "that change. A value from the result of a job is safe.",
            )

    def warn(self, kind: str, text: str) -> None:
        """Print a warning that names the program's current source line.

        Each `kind` of warning is printed only once for each line.
        """
        place = ""
        for frame, line in find_program_frames(self._folder)[-1:]:
            place = f"{os.path.relpath(frame.f_code.co_filename, self._folder)}, line {line}: "
        if (kind, place) not in self._warned and len(self._warned) < WARNINGS_MAX:
            self._warned.add((kind, place))
            os.write(2, f"peerdisco: warning: {place}{text}\n".encode(errors="backslashreplace"))


def find_program_frames(folder: str) -> list[tuple[FrameType, int]]:
    """Return the frames of the call stack that belong to the program's files, outermost first."""
    stack = reversed(list(traceback.walk_stack(inspect.currentframe())))
    return [(frame, line) for frame, line in stack if frame.f_code.co_filename.startswith(folder)]
