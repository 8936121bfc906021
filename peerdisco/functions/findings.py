"""How peerdisco's own functions have the first stage run again, knowing what it has found.

Not for users. Next: `spec/findings.py`.
"""

from __future__ import annotations

from peerdisco.functions.task import Task
from peerdisco.spec.findings import data_under


def report_finding(key: str, data: bytes) -> None:
    """Have all tasks of the first stage run once more, with `data` among their `findings(key)`.

    The task goes on, but nothing else of its round counts. Any of its threads may report.

    Raises RuntimeError in the second round, in later stages, and on nodes that cannot repeat.
    """
    facts = Task.unasked
    if facts is not None and facts.reported is not None:
        facts.reported[key, data] = None
    elif facts is not None and facts.findings:
        raise RuntimeError(
            f"an input has changed while the job read it twice ({key}): run the job again"
        )
    else:
        raise RuntimeError(
            f"cannot read the inputs again ({key}): only a job's first stage can, on nodes with "
            "0.5.0 or later"
        )


def findings(key: str) -> tuple[bytes, ...] | None:
    """The sorted, distinct data that were reported under a key; None unless the stage repeated."""
    return data_under(Task.unasked.findings, key) if Task.unasked else None
