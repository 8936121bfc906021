"""`Timing`: where the time of attempts went. Pure; `dataflow/phases.py` measures it."""

from __future__ import annotations

from msgspec.structs import astuple

from peerdisco_common.codec import Message

MICROSECONDS = 1_000_000


class Timing(Message, frozen=True, array_like=True, gc=False):
    """The phases of one attempt or of many, in whole microseconds, which are short on the wire.

    Attributes:
        loading: Starting a process, imports, the job's functions and `per_process` objects.
        fetching: Waiting for inputs from other nodes and servers.
        functions: The job's functions, with the reading and parsing of their records.
        sorting: Partitioning, combining, sorting and spilling records.
        storing: Writing and replicating results, and filling or reading the cache.
        cpu: The CPU time of the task's process, and of the programs that it has waited for.
        peak_bytes: The most memory that the task's process has had; of many attempts, the largest.
    """

    loading: int = 0
    fetching: int = 0
    functions: int = 0
    sorting: int = 0
    storing: int = 0
    cpu: int = 0
    peak_bytes: int = 0

    @property
    def total(self) -> int:
        return self.loading + self.fetching + self.functions + self.sorting + self.storing

    def plus(self, other: Timing | None, times: int = 1) -> Timing:
        if other is None:
            return self
        sums = [a + times * b for a, b in zip(astuple(self), astuple(other), strict=True)]
        sums[-1] = max(self.peak_bytes, other.peak_bytes)
        return Timing(*sums)
