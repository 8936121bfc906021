"""How peerdisco's own functions have a stage run again, knowing what it has found.

Not for users. Next: `spec/findings.py`.
"""

from __future__ import annotations

from peerdisco.functions.task import Task
from peerdisco.spec.findings import data_under


def report_finding(key: str, data: bytes) -> None:
    """Have all tasks of this stage run once more, with `data` among their `findings(key)`.

    The task goes on, but nothing else of its round counts. Any of its threads may report.

    Raises RuntimeError in the second round, in stages without inputs of the job, and on old nodes.
    """
    facts = Task.unasked
    if facts is not None and facts.reported is not None:
        facts.reported[key, data] = None
    elif facts is not None and facts.is_repeated:
        raise RuntimeError(
            f"an input has changed while the job read it twice ({key}): run the job again"
        )
    else:
        raise RuntimeError(
            f"cannot read the inputs again ({key}): only a stage that reads them can, on nodes "
            "with 0.5.0 or later"
        )


def findings(key: str) -> tuple[bytes, ...] | None:
    """The sorted, distinct data under a key, from the repeated stages up to this one.

    Without any it is `()` if this stage was repeated, and else None.
    """
    facts = Task.unasked
    return data_under(facts.findings, key, is_repeated=facts.is_repeated) if facts else None
