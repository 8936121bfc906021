"""Outputs that a job keeps on the nodes that made them, and their URLs.

    job://<node>/<job>/<stage>/<task>/<label>

identifies an output wherever it is now. The node is the one that held it when the URL was made: a
task that reads it runs there if possible. Stage and task are numbers.
"""

from __future__ import annotations

from typing import NamedTuple

from peerdisco.codec import Message
from peerdisco.messages import Output

SCHEME = "job://"


class OutputsRequest(Message, frozen=True, array_like=True):
    """Requests outputs of a stage from a coordinator.

    Attributes:
        job: Name of the job.
        stage: Number of the stage.
        tasks: Numbers of the tasks; empty for all.
        lost: URLs of outputs that cannot be read any more.
    """

    job: str
    stage: int
    tasks: tuple[int, ...] = ()
    lost: tuple[str, ...] = ()


class KeptOutput(Message, frozen=True, array_like=True):
    """One output of a task, and the node that holds it."""

    task: int
    node: str
    output: Output


class KeptOutputs(Message, frozen=True, array_like=True):
    """The outputs that can be read now; `complete` says that none is missing."""

    outputs: tuple[KeptOutput, ...]
    complete: bool


class OutputAddress(NamedTuple):
    """What the URL of a kept output identifies."""

    job: str
    stage: int
    task: int
    label: int


def output_url(node: str, address: OutputAddress) -> str:
    """The URL of an output that a node holds now."""
    return f"{SCHEME}{node}/{'/'.join(map(str, address))}"


def output_address(url: str) -> OutputAddress:
    """Parse the URL of a kept output. Raises ValueError for any other."""
    parts = url.removeprefix(SCHEME).split("/")
    if not url.startswith(SCHEME) or len(parts) != 5:
        raise ValueError(f"{url} does not name an output of a job")
    _, job, *numbers = parts
    return OutputAddress(job, *map(int, numbers))
