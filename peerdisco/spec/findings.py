"""*Findings*: what tasks discover in the job's inputs, and all should have known. Pure.

If a task reports one, its stage runs a second round with the findings of all, and nothing of the
first round counts. Tasks report with `peerdisco/functions/findings.py`; the coordinator's side is
`coordination/state/repetition.py`.
"""

from __future__ import annotations

from collections.abc import Iterable

Findings = tuple[tuple[str, bytes], ...]
"""Distinct pairs of a key and data, sorted. A job has none unless a stage was repeated."""

BYTES_MAX = 1 << 20
"""The most bytes in a job's distinct findings, since every later assignment carries them."""
TOO_LARGE = (
    f"what the tasks have found out about their inputs takes more than {BYTES_MAX >> 20} MiB: "
    "declare it instead, as with schema="
)


def data_under(found: Findings, key: str, *, is_repeated: bool) -> tuple[bytes, ...] | None:
    """The data of the findings with a key; None if there are none, and some may still come."""
    return tuple(data for one, data in found if one == key) or (() if is_repeated else None)


def joined(found: Iterable[Iterable[tuple[str, bytes]]]) -> Findings:
    """The findings of several tasks or stages together."""
    return tuple(sorted({one for some in found for one in some}))


def size_of(found: Iterable[tuple[str, bytes]]) -> int:
    """The size that BYTES_MAX limits."""
    return sum(len(key) + len(data) for key, data in found)
