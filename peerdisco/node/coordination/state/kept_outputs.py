"""URLs and messages for the outputs that a job keeps on the nodes that produced them.

Such a URL has the form `job://<digest>[.<file>]@<node>/<job>/<stage>/<task>/<label>`.

It identifies one version of an output, wherever that is currently stored, so reading it returns the
same bytes or fails. The node is only a locality hint: it held the output when the URL was created,
and a task that reads the URL runs there if possible. Stage and task are numbers, and `file`
distinguishes several files that a task has written under one label.

Jobs below wire version 3 have no digests, so their URLs have nothing before the node. Such a URL
refers to all files of the label, in any version. This module is pure.
"""

from collections import Counter
from collections.abc import Iterable, Iterator
from typing import NamedTuple
from urllib.parse import urlsplit

from peerdisco.node.coordination.state.messages import JobRequest
from peerdisco.spec.messages.task_messages import Output, TaskError
from peerdisco_common.codec import Message
from peerdisco_common.urls import JOB


class OutputsRequest(JobRequest, frozen=True, array_like=True):
    """Asks a job's coordinator where the outputs of a stage are.

    Attributes:
        tasks: The numbers of the tasks, or empty for all tasks.
        lost: The URLs of outputs that the sender could not read.
        recomputes: True if lost outputs should be recomputed.
    """

    stage: int
    tasks: tuple[int, ...] = ()
    lost: tuple[str, ...] = ()
    recomputes: bool = True


class KeptOutput(Message, frozen=True, array_like=True):
    """One output of a task, with the node that holds it and the digest of the task's outputs."""

    task: int
    node: str
    output: Output
    digest: str = ""


class KeptOutputs(Message, frozen=True, array_like=True):
    """The response to an `OutputsRequest`, which lists the outputs that can be read.

    Attributes:
        complete: True if all requested outputs are listed.
        ended_by: The reason why the job no longer recomputes lost outputs, or empty if it does.
        is_unfinished: True if some task of the stage still has to run.
    """

    outputs: tuple[KeptOutput, ...]
    complete: bool
    ended_by: str = ""
    is_unfinished: bool = False


class OutputAddress(NamedTuple):
    """The fields of a `job://` URL that identify an output."""

    job: str
    stage: int
    task: int
    label: int
    digest: str = ""
    file: int = 0


def explain_end(error: TaskError | None) -> str:
    """Return a message that explains why an ended job no longer recomputes lost outputs."""
    return f"it has failed: {error.message}" if error else "it has ended"


def addresses_of(job: str, stage: int, outputs: Iterable[KeptOutput]) -> Iterator[OutputAddress]:
    """Yield an `OutputAddress` (the fields of a `job://` URL) for each output.

    If the outputs have no content hash, one address covers all files that a task has written to the
    same partition.
    """
    files = Counter[tuple[int, int]]()
    for kept in outputs:
        label = kept.output.label
        yield OutputAddress(
            job, stage, kept.task, label, digest=kept.digest, file=files[kept.task, label]
        )
        if kept.digest:
            files[kept.task, label] += 1


def output_urls(job: str, stage: int, outputs: tuple[KeptOutput, ...]) -> Iterator[str]:
    """Return the `job://` URL of each of a stage's outputs."""
    return map(output_url, (kept.node for kept in outputs), addresses_of(job, stage, outputs))


def output_url(node: str, address: OutputAddress) -> str:
    """Return the `job://` URL of an output that `node` currently holds."""
    job, stage, task, label, digest, file = address
    version = f"{digest}.{file}" if file else digest
    authority = f"{version}@{node}" if version else node
    return f"{JOB}{authority}/{job}/{stage}/{task}/{label}"


def output_address(url: str) -> OutputAddress:
    """Parse a `job://` URL. Raises ValueError if `url` is not one."""
    parts = url.removeprefix(JOB).split("/")
    if not url.startswith(JOB) or len(parts) != 5:
        raise ValueError(f"{url} does not name an output of a job")
    authority, job, stage, task, label = parts
    digest, _, file = authority.rpartition("@")[0].partition(".")
    return OutputAddress(job, int(stage), int(task), int(label), digest, int(file or 0))


def node_of(url: str) -> str:
    """Return the node id in a `job://` URL or an intermediate output's URL. Raises ValueError."""
    return urlsplit(url).netloc.rpartition("@")[2]
