"""`Advisor`: warns about calls of `once` that lose an item or a file when a run restarts."""

import inspect
import os
import traceback
from types import FrameType

from peerdisco.client.steps.current import Attempt

WARNINGS_MAX = 20


class Advisor:
    """Prints each kind of warning once for each line of the program."""

    def __init__(self, attempt: Attempt) -> None:
        self._folder = attempt.folder
        self._warned: set[tuple[str, str]] = set()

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
