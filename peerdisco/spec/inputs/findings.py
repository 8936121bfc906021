"""Defines findings: facts about a job's inputs that one task discovers and all tasks need.

Pure: it does no I/O and reads no clock.

If any task reports a finding, such as a schema update, its whole stage runs again with the findings
of all tasks, and the first round's outputs are discarded. Tasks report findings through
`peerdisco/functions/findings.py`, and `coordination/state/repetition.py` repeats the stage.
"""

from collections.abc import Iterable

Findings = tuple[tuple[str, bytes], ...]
"""Distinct pairs of a key and data, sorted. A job has none unless a stage was repeated."""

BYTES_MAX = 1 << 20
"""The most bytes in a job's distinct findings, since every later assignment carries them."""
TOO_LARGE = (
    f"the schema that the tasks have inferred from their inputs takes more than {BYTES_MAX >> 20} "
    "MiB: declare it with schema= instead"
)


def data_under(findings: Findings, key: str, *, is_repeated: bool) -> tuple[bytes, ...] | None:
    """Return the data of all findings (facts that tasks have discovered) with this key.

    If there are none, return an empty tuple if the stage was already repeated, and otherwise None,
    because findings may still be reported.
    """
    return tuple(data for finding_key, data in findings if finding_key == key) or (
        () if is_repeated else None
    )


def merge_findings(reports: Iterable[Iterable[tuple[str, bytes]]]) -> Findings:
    """Merge the findings (facts about the inputs) that several tasks or stages have reported.

    The result is sorted, and has no duplicates.
    """
    return tuple(sorted({finding for findings in reports for finding in findings}))


def size_of(found: Iterable[tuple[str, bytes]]) -> int:
    """Return the total size of some findings (facts about a job's inputs).

    Both keys and data count. `BYTES_MAX` limits this size.
    """
    return sum(len(key) + len(data) for key, data in found)
