"""Record the branches that a process takes. `report.py` loads this file into every interpreter.

coverage.py saves its data when a process exits, but most workers and many daemons in our tests are
killed. This recorder appends each branch to a log the first time that the branch is taken, and then
turns the event off. It needs the branch events of Python 3.14.
"""

import sys

# Some tests replace these functions in the `os` module.
from os import O_APPEND, O_WRONLY, close, write
from os import open as open_descriptor


def name_branch(code, source, destination):
    """Return a line that identifies a branch by its function and its bytecode offsets."""
    return f"{code.co_filename}\t{code.co_firstlineno}\t{code.co_name}\t{source}\t{destination}\n"


def append(log, line):
    # The log is opened for each line, because forked workers close inherited descriptors.
    descriptor = open_descriptor(log, O_WRONLY | O_APPEND)
    try:
        write(descriptor, line.encode())
    finally:
        close(descriptor)


def start(folders, log):
    """Record the branches of the code in `folders`, a tuple of absolute paths."""
    monitoring = sys.monitoring

    def record(code, source, destination):
        # The compiler generates the `__annotate__` functions.
        if code.co_filename.startswith(folders) and code.co_name != "__annotate__":
            try:
                append(log, name_branch(code, source, destination))
            except OSError:
                return None  # A test has exhausted a resource, so try again the next time.
        return monitoring.DISABLE

    tool = monitoring.COVERAGE_ID
    if monitoring.get_tool(tool):
        return  # Python reads the `.pth` files of a virtual environment twice.
    monitoring.use_tool_id(tool, "branches")
    monitoring.register_callback(tool, monitoring.events.BRANCH_LEFT, record)
    monitoring.register_callback(tool, monitoring.events.BRANCH_RIGHT, record)
    monitoring.set_events(tool, monitoring.events.BRANCH_LEFT | monitoring.events.BRANCH_RIGHT)
