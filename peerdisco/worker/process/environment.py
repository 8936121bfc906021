"""Changes the environment of a process that runs tasks, or that forks such processes."""

import os
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager

from peerdisco.spec.resources import Variables

given_variables: dict[str, str] = {}
"""The variables that the job has asked for. The programs that its tasks start receive them too."""


def set_variables(variables: Variables) -> None:
    """Add variables to the environment."""
    os.environ.update(variables)
    if "TZ" in dict(variables):
        time.tzset()


def replace_environment(environment: Mapping[bytes, bytes]) -> bool:
    """Replace all environment variables of this process, and return True if any changed."""
    if environment == dict(os.environb):
        return False
    os.environb.clear()
    os.environb.update(environment)
    time.tzset()
    return True


@contextmanager
def temporary_variables(variables: Variables) -> Iterator[None]:
    """Set variables within the block, for tasks that run in the user's own process."""
    before = {name: os.environ.get(name) for name, _ in variables}
    set_variables(variables)
    given_variables.update(variables)
    try:
        yield
    finally:
        for name, value in before.items():
            given_variables.pop(name, None)
            if value is None:
                os.environ.pop(name, None)
            else:
                os.environ[name] = value
        if "TZ" in before:
            time.tzset()
