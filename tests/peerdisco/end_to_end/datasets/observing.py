"""Looks at the job that an action would submit, and at the processes of a node."""

from pathlib import Path

import pytest

from peerdisco import jobpack
from peerdisco.client import Cluster


class SubmittedError(BaseException):
    """Stops an action when its job pack is complete."""


def capture_spec(action, *arguments, **options):
    """Return the spec of an action's first job, without running the job."""

    def submit(_, pack):
        raise SubmittedError(jobpack.parse(pack).spec)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Cluster, "submit", submit)
        with pytest.raises(SubmittedError) as submitted:
            action(*arguments, **options)
    return submitted.value.args[0]


def read_proc(pid, name):
    try:
        return Path(f"/proc/{pid}/{name}").read_bytes().strip()
    except OSError:
        return b""


def list_descendants(pid):
    threads = (thread.name for thread in Path(f"/proc/{pid}/task").glob("*"))
    children = [int(one) for t in threads for one in read_proc(pid, f"task/{t}/children").split()]
    return children + [one for child in children for one in list_descendants(child)]
