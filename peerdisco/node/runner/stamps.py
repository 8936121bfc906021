"""Records what a task's outputs depend on, to decide whether later jobs may reuse them.

This record is called a stamp. It covers everything except the task's cache key and its functions.

A stamp is a fingerprint of what the task read, such as the versions of its inputs. The node builds
the stamp while the task runs. Later, `restore_or_run.py` restores the outputs only if the stamp
still matches. Most tasks have an empty stamp.
"""

from collections.abc import Sequence

import msgspec
from blake3 import blake3

from peerdisco.messages import Input
from peerdisco.spec.input_versions import InputVersions
from peerdisco.spec.messages.task_messages import Assignment
from peerdisco.worker.messages import Observed
from peerdisco_common.codec import Message, decode, encode
from peerdisco_common.urls import BLOB, RAW

FIXED = (BLOB, RAW)
"""Prefixes of URLs whose content cannot change, because the URL itself determines the content."""
UNKNOWN = "?"
SIDE_RESULTS_MAX = 16
"""The most side results that a restorable task may `get`. A restore must read each one again."""
WARNINGS_MAX = 3
"""The most warnings that a stamp keeps. They are limited because the job's state stores them."""

NO_VERSION = "an input has no validator, such as an ETag, or has changed just now"


class Stamp(Message, frozen=True, array_like=True):
    """Records what a finished task's outputs depend on, to decide if a later job may reuse them.

    It is stored, encoded, in `Finished.stamp`.

    Attributes:
        inputs: A hash of the versions of the inputs that can change; UNKNOWN if such an input has
            no version.
        asked: The attributes of `Task` that the functions have read, with their values.
        task_number: The task's number, if it was passed to a program, which may have used it.
        side_results: The key and hash of each value, stored with `put`, that the task has read.
        output: The place, format and columns of the job's output, if the task writes that.
        installed: The versions of Python, the libraries and peerdisco's code. Only cache entries
            have this field, and they always do.
        partitioned_into: The count passed to `partitioned_output`, or 0 if it was not called.
        warnings: The task's first warnings, which are repeated by any job that resumes from its
            outputs.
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
    def decode(cls, data: bytes) -> Stamp:
        """Decode the record of what a task's outputs depend on. Raises BadMessage."""
        return decode(data, cls) if data else cls()

    def encode(self) -> bytes:
        """Encode this record of a task's dependencies. An empty record takes no bytes."""
        return b"" if self == Stamp() else encode(self)

    @property
    def reuse_obstacle(self) -> str:
        """The reason why other jobs cannot reuse this task's outputs, or "" if they can."""
        if self.inputs == UNKNOWN:
            return NO_VERSION
        if len(self.side_results) > SIDE_RESULTS_MAX:
            return f"they read more than {SIDE_RESULTS_MAX} side results"
        if once := [name for name, _ in self.asked if name in ("jobname", "attempt")]:
            return f"their functions use Task.{once[0]}"
        return ""


class Dependencies(msgspec.Struct):
    """Collects what a running task has read, to decide later if its outputs can be reused."""

    versions: InputVersions = msgspec.field(default_factory=InputVersions)
    side_results: InputVersions = msgspec.field(default_factory=InputVersions)
    observed: Observed = msgspec.field(default_factory=Observed)

    def add(self, observed: Observed) -> None:
        self.observed = observed
        for url, version in observed.versions.items():
            self.versions.note(url, version)

    def make_stamp(self, assignment: Assignment, node: str, warnings: tuple[str, ...]) -> Stamp:
        """Return the record of what a finished task's outputs depend on, to be stored with them."""
        known = facts_of(assignment, node) if self.observed.asked else {}
        return Stamp(
            inputs=hash_of_versions(assignment.inputs, self.versions),
            asked=tuple((name, known[name]) for name in self.observed.asked),
            task_number=assignment.task if self.observed.ran_program else None,
            side_results=tuple(self.side_results.by_url.items()),
            output=self.observed.output,
            partitioned_into=self.observed.partitioned_into,
            warnings=warnings[:WARNINGS_MAX],
        )


def facts_of(assignment: Assignment, node: str) -> dict[str, str]:
    """Return the values of those `Task` attributes that the task's cache key does not cover.

    If the task's code reads such an attribute, its cached outputs are valid only for the same
    value; see `Observed.asked`.
    """
    return {
        "jobname": assignment.job,
        "host": node,
        "stage": assignment.stage_name,
        "taskid": str(assignment.task),
        "attempt": str(assignment.attempt),
        "inputs": hash_of([given.origin for given in assignment.inputs]),
    }


def can_change(given: Input) -> bool:
    """Return True if a task's input may get new content under the same URL, as a web page may."""
    return not given.digest and not all(url.startswith(FIXED) for url in given.urls)


def hash_of_versions(inputs: Sequence[Input], versions: InputVersions) -> str:
    """Return one hash of the versions of a task's mutable inputs, such as web documents.

    For an input with mirrors, only the mirrors that were read count. Returns UNKNOWN if a mutable
    input has no version, and "" if no input is mutable.
    """
    read = versions.by_url
    found = [
        [(url, read[url]) for url in given.urls if url in read]
        for given in filter(can_change, inputs)
    ]
    if not all(mirrors and all(version for _, version in mirrors) for mirrors in found):
        return UNKNOWN
    return hash_of(found) if found else ""


def hash_of(value: object) -> str:
    """Return a short hash of a value. Storing a hash also avoids storing credentials in URLs."""
    return blake3(encode(value)).hexdigest(16)
