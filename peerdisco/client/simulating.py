"""Keeps a user's code away from real clusters while that code is loaded or run for a simulation."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager

from peerdisco.client.errors import BadJob

VARIABLE = "PEERDISCO_SIMULATING"
"""An environment variable also reaches the threads and the processes that the code starts."""


def forbid_clusters() -> None:
    """Refuse all further requests that this process or its children send to a cluster."""
    os.environ[VARIABLE] = "1"


@contextmanager
def without_clusters() -> Iterator[None]:
    """Apply `forbid_clusters` until the end of a `with` block."""
    was_forbidden = VARIABLE in os.environ
    forbid_clusters()
    try:
        yield
    finally:
        if not was_forbidden:
            os.environ.pop(VARIABLE, None)


def refuse_if_simulating() -> None:
    """Raise BadJob if this process is loading or running a job for a simulation."""
    if VARIABLE in os.environ:
        raise BadJob(
            "a simulation must not use a real cluster or change a real table, so this call was "
            "refused. Loading a job runs the top-level code of its file: move such calls under "
            '`if __name__ == "__main__":`, and keep them out of the functions of the job'
        )
