"""Outputs that a job keeps on the nodes that made them, and their URLs. Pure.

    job://<digest>[.<file>]@<node>/<job>/<stage>/<task>/<label>

identifies one version of an output, wherever it is now: it always gives the same bytes, or none.
The node is the one that held it when the URL was made: a task that reads it runs there if possible.
Stage and task are numbers; `file` counts further files that a task has written under one label.

Jobs below wire version 3 have no digests, and their URLs nothing before the node. Such a URL stands
for all files of the label, in whatever version.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from typing import NamedTuple
from urllib.parse import urlsplit

from peerdisco.messages import Output, TaskError
from peerdisco.node.coordination.state.messages import JobRequest
from peerdisco_common.codec import Message
from peerdisco_common.urls import JOB


class OutputsRequest(JobRequest, frozen=True, array_like=True):
    """Requests outputs of a stage from a coordinator.

    Attributes:
        tasks: Numbers of the tasks; empty for all.
        lost: URLs of outputs that cannot be read any more.
        recomputes: Whether lost outputs are recomputed. Earlier releases do so regardless.
    """

    stage: int
    tasks: tuple[int, ...] = ()
    lost: tuple[str, ...] = ()
    recomputes: bool = True


class KeptOutput(Message, frozen=True, array_like=True):
    """One output of a task, the node that holds it, and the digest of all outputs of the task."""

    task: int
    node: str
    output: Output
    digest: str = ""


class KeptOutputs(Message, frozen=True, array_like=True):
    """The outputs that can be read now.

    Attributes:
        complete: Whether none of the requested outputs is missing.
        ended_by: Why the job does not recompute lost outputs; empty while it does.
        is_unfinished: Whether any task of the stage still has to run.
    """

    outputs: tuple[KeptOutput, ...]
    complete: bool
    ended_by: str = ""
    is_unfinished: bool = False


class OutputAddress(NamedTuple):
    """What the URL of a kept output identifies."""

    job: str
    stage: int
    task: int
    label: int
    digest: str = ""
    file: int = 0


def ended_by(error: TaskError | None) -> str:
    """Why a job recomputes nothing, as a message for readers of its outputs."""
    return f"it has failed: {error.message}" if error else "it has ended"


def addresses_of(job: str, stage: int, outputs: Iterable[KeptOutput]) -> Iterator[OutputAddress]:
    """The address of each output of a stage. Without digests, files of one label share theirs."""
    files = Counter[tuple[int, int]]()
    for one in outputs:
        place = one.task, one.output.label
        yield OutputAddress(job, stage, *place, one.digest, files[place])
        files[place] += bool(one.digest)


def output_urls(job: str, stage: int, outputs: tuple[KeptOutput, ...]) -> Iterator[str]:
    """The URL of each output of a stage."""
    return map(output_url, (one.node for one in outputs), addresses_of(job, stage, outputs))


def output_url(node: str, address: OutputAddress) -> str:
    """The URL of an output that a node holds now."""
    job, stage, task, label, digest, file = address
    version = f"{digest}.{file}@" if file else f"{digest}@" if digest else ""
    return f"{JOB}{version}{node}/{job}/{stage}/{task}/{label}"


def output_address(url: str) -> OutputAddress:
    """Parse the URL of a kept output. Raises ValueError for any other."""
    parts = url.removeprefix(JOB).split("/")
    if not url.startswith(JOB) or len(parts) != 5:
        raise ValueError(f"{url} does not name an output of a job")
    place, job, stage, task, label = parts
    digest, _, file = place.rpartition("@")[0].partition(".")
    return OutputAddress(job, int(stage), int(task), int(label), digest, int(file or 0))


def node_of(url: str) -> str:
    """The node in the URL of a kept output, or of a segment. Raises ValueError."""
    return urlsplit(url).netloc.rpartition("@")[2]
