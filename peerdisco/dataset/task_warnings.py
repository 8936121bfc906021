"""Issues warnings from code that can run either in a task or in the user's program."""

from peerdisco.client.warnings import warn
from peerdisco.functions.task import Task


def warn_in_task(message: str) -> None:
    """Add a warning to the running job, or warn the program if no task is running."""
    (warn if Task.unasked is None else Task.unasked.warn)(message)
