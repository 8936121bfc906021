"""*Findings*: what tasks of a first stage discover, and all of them should have known. Pure.

If any task reports one, the stage runs a second round with the findings of all, and nothing of the
first round counts. Tasks report with `peerdisco/functions/findings.py`; the coordinator's side is
`coordination/state/repetition.py`.
"""

from __future__ import annotations

from collections.abc import Iterable

Findings = tuple[tuple[str, bytes], ...]
"""Distinct pairs of a key and data, sorted. A job has none unless its stage was repeated."""

BYTES_MAX = 1 << 20
"""The most bytes in a job's distinct findings, since every later assignment carries them."""
TOO_LARGE = (
    f"what the tasks have found out about their inputs takes more than {BYTES_MAX >> 20} MiB: "
    "declare it instead, as with schema="
)


def data_under(found: Findings, key: str) -> tuple[bytes, ...] | None:
    """The data of the findings with a key; None if the stage was not repeated."""
    return tuple(data for one, data in found if one == key) if found else None


def size_of(found: Iterable[tuple[str, bytes]]) -> int:
    """The size that BYTES_MAX limits."""
    return sum(len(key) + len(data) for key, data in found)
