"""Finds the call of a dataset's function during which a worker process has ended.

If the call's row may be to blame and may be skipped, the runner repeats the task within the same
attempt. `dataset/execution/watching.py` then isolates the row.
"""

from msgspec.structs import replace

from peerdisco.machine import Disk
from peerdisco.node.runner.pool import WorkerLost
from peerdisco.node.runner.stacks import format_stacks
from peerdisco.spec.calls.call_marks import FILE_BYTES_MAX, MarkedCall, decode_marks
from peerdisco.spec.messages.task_messages import TaskError
from peerdisco.worker.stored_errors import mask_credentials

CRASHES_MAX = 32
"""An attempt fails if its process ends more often than this. A skipped row ends it twice."""
OUTAGE = ". An outage of a server that the function uses can look like this too"


async def trace_crash(
    disk: Disk, path: str, lost: WorkerLost, error: TaskError
) -> tuple[TaskError, MarkedCall | None]:
    """Add the call that is marked in the file `path` to the error about a lost process.

    The call itself is returned too if the task should run again to isolate its row.
    """
    try:
        marks = decode_marks(await disk.read(path, 0, FILE_BYTES_MAX), error.message)
        await disk.remove(path)
    except OSError:  # Most tasks have no such file.
        return error, None
    if marks is None:
        return error, None
    call = marks.call
    message = f"{call.reason} while {mask_credentials(call.text)}"
    if marks.stacks:
        message += OUTAGE
        error = replace(error, traceback=format_stacks(marks.stacks.partition(b"\n")[2]))
    return replace(error, message=message), call if call.may_skip and lost.is_crash else None
