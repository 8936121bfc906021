"""Formats the stack dump of a task's process for users.

Pure: it does no I/O and reads no clock.

The dump has the format of Python's `faulthandler`; see `worker/process/stacks.py`.
"""

import re
from collections import Counter
from collections.abc import Iterable

from peerdisco.spec.reports.timing import Phase
from peerdisco_common.plural import plural

WITHOUT_STACK = {
    Phase.FETCHING: "The task has no process yet: its node is fetching its inputs.",
    Phase.LOADING: "The task's process does not respond: it may still be loading imports.",
    Phase.STORING: "The task's functions are done: its node is storing its outputs.",
}
"""The message for an attempt that has no stack to show, by the attempt's phase."""
OWN_FRAMES_MAX = 8
"""How many of peerdisco's frames are shown if the task is in none of the job's functions."""

_FRAME = re.compile(r'^  File "(.*)", line (\S+) in (.*)$', re.MULTILINE)
_ESCAPE = re.compile(r"\\(?:x([a-f][0-9a-f])|u((?!d[89a-f])[0-9a-f]{4}))")
_THREAD = re.compile(r"^(?:Current thread|Thread) (0x\w+)", re.MULTILINE)
_CALLS = re.compile(r"^Calls (\d+):$", re.MULTILINE)
_TASK_FILE = "worker/process/task.py"
_LOOP_FILE = "worker/process/event_loop.py"
_CALL_FILE = "worker/calls/call.py"
_RUN_FILE = "client/runs/main.py"
_PROGRAM_END = "End of the program's stacks\n"

_Frames = tuple[tuple[str, str, str], ...]


def format_stacks(dump: bytes) -> str:
    """Format a worker's `faulthandler` dump as tracebacks, starting with the task's own thread.

    The threads that are calling functions with rate or concurrency limits come next. Threads with
    identical stacks are shown once, with a count.
    """
    text = _ESCAPE.sub(
        lambda match: chr(int(match[1] or match[2], 16)), dump.decode(errors="replace")
    )
    parts = _THREAD.split(text.partition(_PROGRAM_END)[0])  # a run shows only its program
    by_id = dict(zip(parts[1::2], parts[2::2], strict=True))  # both signals may have had an effect
    awaiting = _CALLS.split(parts[0])
    calls = Counter[_Frames]()
    for count, part in zip(awaiting[1::2], awaiting[2::2], strict=True):
        calls[_select_call_frames(_FRAME.findall(part)[::-1])] += int(count)
    shown: list[str] = []
    for part in reversed(by_id.values()):  # the oldest thread comes last
        frames = _FRAME.findall(part)[::-1]
        if any(file.endswith(_LOOP_FILE) for file, _, _ in frames):
            calls[_select_call_frames(frames)] += 1
        elif frames and frames[0][2] != "_await_stack_requests":
            shown += _format_stack(
                "\nAnother thread" if shown else "Stack", _select_job_frames(frames)
            )
    for stack, count in calls.most_common():
        shown += _format_stack(f"\n{plural(count, 'call')}", stack) if stack else ()
    return "\n".join(shown).lstrip()


def _format_stack(title: str, frames: Iterable[tuple[str, str, str]]) -> list[str]:
    lines = ('  File "{}", line {}, in {}'.format(*frame) for frame in frames)
    return [f"{title} (most recent call last):", *lines]


def _select_call_frames(frames: list[tuple[str, str, str]]) -> _Frames:
    """Return the stack frames inside the user's function, or () if the thread is not calling it."""
    ours = [index for index, (file, _, _) in enumerate(frames) if file.endswith(_CALL_FILE)]
    inner = tuple(frames[ours[-1] + 1 :]) if ours else ()
    return () if inner and inner[0][0].endswith(_LOOP_FILE) else inner


def _select_job_frames(frames: list[tuple[str, str, str]]) -> list[tuple[str, str, str]]:
    """Drop the frames of Python's import system, and peerdisco's frames above the user's code."""
    frames = [frame for frame in frames if not frame[0].startswith("<frozen importlib")]
    if starts := [index for index, (file, _, _) in enumerate(frames) if file.endswith(_RUN_FILE)]:
        return frames[starts[-1] + 1 :] or frames
    for index, (file, _, _) in enumerate(frames):
        if file.endswith(_TASK_FILE):
            # The functions of a dataset are called through DuckDB.
            ours = re.compile(re.escape(file.removesuffix(_TASK_FILE)) + "|.*-packages/duckdb/")
            inner = (n for n in range(index, len(frames)) if not ours.match(frames[n][0]))
            return frames[next(inner, -OWN_FRAMES_MAX) :]
    return frames
