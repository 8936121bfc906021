"""Makes two writes to one table overlap in a fixed order."""

from contextlib import contextmanager

import pytest

from peerdisco import Job


@contextmanager
def before_commit(rival):
    """Call `rival` once, when the next write has looked at its table and submits its last job."""
    submit, waiting = Job._submit_job, [rival]

    def submit_after_rival(job, arguments):
        if arguments.get("output") and waiting:
            waiting.pop()()
        return submit(job, arguments)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Job, "_submit_job", submit_after_rival)
        yield
    assert not waiting, "no write was submitted"
