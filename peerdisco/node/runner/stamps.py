"""A `Stamp`: what a task's outputs depend on beside its key and its functions.

The node notes it while the task runs, and restores stored outputs only where their stamp still
holds. Most tasks have an empty one. Next: `restore_or_run.py`.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field

from blake3 import blake3

from peerdisco.messages import Assignment, Input
from peerdisco.spec.input_versions import InputVersions
from peerdisco.worker.messages import Observed
from peerdisco_common.codec import Message, decode, encode
from peerdisco_common.urls import BLOB, RAW

FIXED = (BLOB, RAW)
"""Prefixes of URLs that name their content."""
UNKNOWN = "?"
SIDE_RESULTS_MAX = 16
"""The most side results that a restorable task may `get`: a restore reads each again."""
WARNINGS_MAX = 3
"""The most warnings in a task's stamp; the state of its job holds them."""

NO_VERSION = "an input has no validator, such as an ETag, or has changed just now"
MANY_SIDE_RESULTS = f"they get more than {SIDE_RESULTS_MAX} side results"


class Stamp(Message, frozen=True, array_like=True):
    """The contents of `Finished.stamp`.

    Attributes:
        inputs: A hash of the versions of the inputs that can change; UNKNOWN if one has none.
        asked: What the functions have asked about their task, with the answers.
        task_number: The task's number, if it was passed to a program, which may have used it.
        side_results: The keys of the side results that the task has read, with their hashes.
        output: The place, format and columns of the job's output, if the task writes that.
        installed: The versions of Python, libraries and the build; set in all and only cache
            entries.
        partitioned_into: What the task gave `partitioned_output`; 0 if it did not call that.
        warnings: The task's first warnings, which a job that resumes it repeats.
    """

    inputs: str = ""
    asked: tuple[tuple[str, str], ...] = ()
    task_number: int | None = None
    side_results: tuple[tuple[str, str], ...] = ()
    output: str = ""
    installed: tuple[tuple[str, str], ...] = ()
    partitioned_into: int = 0
    warnings: tuple[str, ...] = ()

    @classmethod
    def decoded(cls, data: bytes) -> Stamp:
        """Decode a stamp. Raises BadMessage."""
        return decode(data, cls) if data else cls()

    def encoded(self) -> bytes:
        """The stamp as bytes; empty for the usual task."""
        return b"" if self == Stamp() else encode(self)

    @property
    def never_holds(self) -> str:
        """Why no task of another job can have this stamp; empty if one can."""
        if self.inputs == UNKNOWN:
            return NO_VERSION
        if len(self.side_results) > SIDE_RESULTS_MAX:
            return MANY_SIDE_RESULTS
        if once := [name for name, _ in self.asked if name in ("jobname", "attempt")]:
            return f"their functions use Task.{once[0]}"
        return ""


@dataclass(slots=True)
class Notes:
    """What the node and the worker have seen of an attempt so far."""

    versions: InputVersions = field(default_factory=InputVersions)
    side_results: InputVersions = field(default_factory=InputVersions)
    observed: Observed = field(default_factory=Observed)

    def add(self, observed: Observed) -> None:
        self.observed = observed
        for url, version in observed.versions.items():
            self.versions.note(url, version)

    def stamp(self, assignment: Assignment, node: str, warnings: tuple[str, ...]) -> Stamp:
        """The stamp of an attempt that has finished."""
        known = facts_of(assignment, node) if self.observed.asked else {}
        return Stamp(
            hash_of_versions(assignment.inputs, self.versions),
            tuple((name, known[name]) for name in self.observed.asked),
            assignment.task if self.observed.ran_program else None,
            tuple(self.side_results.by_url.items()),
            self.observed.output,
            partitioned_into=self.observed.partitioned_into,
            warnings=warnings[:WARNINGS_MAX],
        )


def facts_of(assignment: Assignment, node: str) -> dict[str, str]:
    """The attributes of `Task` that a task's key does not cover; see `Observed.asked`."""
    return {
        "jobname": assignment.job,
        "host": node,
        "stage": assignment.stage_name,
        "taskid": str(assignment.task),
        "attempt": str(assignment.attempt),
        "inputs": hash_of([one.origin for one in assignment.inputs]),
    }


def can_change(one: Input) -> bool:
    """Whether an input's content can change while its task's key stays the same."""
    return not one.digest and not all(url.startswith(FIXED) for url in one.urls)


def hash_of_versions(inputs: Sequence[Input], versions: InputVersions) -> str:
    """Hash the versions of the inputs that can change; of mirrors, only the one that was read."""
    read = versions.by_url
    found = [
        [(url, read[url]) for url in one.urls if url in read] for one in filter(can_change, inputs)
    ]
    if not all(mirrors and all(version for _, version in mirrors) for mirrors in found):
        return UNKNOWN
    return hash_of(found) if found else ""


def hash_of(value: object) -> str:
    """A short hash, which also keeps the credentials in URLs out of stamps."""
    return blake3(encode(value)).hexdigest(16)
