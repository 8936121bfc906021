"""The worker's own process: `python -m peerdisco.worker`, started by the node.

    python -m peerdisco.worker CONTROL NICENESS                  the parent of all task processes
    python -m peerdisco.worker task FRAMES OUTPUT STACKS REASON  a task process that is not forked

NICENESS applies to all descendants of the parent, and the other numbers are descriptors. The
working directory is the node's data directory.
"""

import os
import signal
import socket
import sys
from pathlib import Path

from peerdisco.worker.process.children import die_with_parent
from peerdisco.worker.process.parent import TASK_ROLE, Parent
from peerdisco.worker.process.program import ProgramCache
from peerdisco.worker.process.search_path import SearchPath
from peerdisco.worker.process.task import run_tasks


def main(arguments: list[str]) -> None:
    """Run this process as the node's parent worker process, or as a task process.

    The first argument selects the role.
    """
    is_task = arguments[0] == TASK_ROLE
    # The parent gets SIGTERM, since it has to end its task processes.
    die_with_parent(signal.SIGKILL if is_task else signal.SIGTERM)
    root = Path.cwd()
    # They hold data, not code.
    sys.path[:] = [path for path in sys.path if path not in ("", str(root))]
    sys.path.append("lib")  # the job's required files, in the working directory of a task
    if is_task:
        frames, output, stacks = map(int, arguments[1:4])
        functions = ProgramCache(root)
        SearchPath()  # A process that serves several jobs must notice later installations.
        slower = f"tasks start in new interpreters, which is slower: {arguments[4]}"
        run_tasks(root, functions, frames, output, stacks, *([slower] if arguments[4] else []))
    niceness = int(arguments[1])
    with socket.socket(fileno=int(arguments[0])) as control:
        Parent(root, control, niceness=niceness).run()
    os._exit(0)


if __name__ == "__main__":
    main(sys.argv[1:])
