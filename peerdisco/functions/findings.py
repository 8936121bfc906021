"""Lets peerdisco's own functions rerun a stage with information that its tasks discovered.

This is internal. `spec/inputs/findings.py` explains findings.
"""

from peerdisco.functions.task import Task
from peerdisco.spec.inputs.findings import data_under


def report_finding(key: str, data: bytes) -> None:
    """Request a rerun of the current stage, and pass `data` to all tasks of the rerun.

    Those tasks read the data with `findings(key)`. The current task continues, but all other output
    of the stage's first round is discarded. Any thread of the task may call this function.

    Raises RuntimeError during the rerun, and in stages that read no job inputs.
    """
    facts = Task.unasked
    if facts is not None and facts.reported is not None:
        facts.reported[key, data] = None
    elif facts is not None and facts.is_repeated:
        raise RuntimeError(
            "an input has changed while the job read it twice, so the two reads disagree "
            f"({key}): run the job again"
        )
    else:
        raise RuntimeError(
            f"cannot read the inputs again ({key}): this works only in a stage that reads the "
            "job's inputs"
        )


def findings(key: str) -> tuple[bytes, ...] | None:
    """Return the sorted, distinct values that tasks passed to `report_finding` under `key`.

    The values come from the stages that were rerun, up to and including this stage. If there are no
    values, the result is `()` if this stage was rerun, and None otherwise.
    """
    facts = Task.unasked
    return data_under(facts.findings, key, is_repeated=facts.is_repeated) if facts else None
