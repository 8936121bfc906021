"""What tasks ask for (`Resources`) and what nodes have (`Capacity`). Pure.

`host/allowance.py` finds what a machine has, and `coordination/` reserves it.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from peerdisco.messages import JobSpec, Resources


def resources_of(spec: JobSpec, stage: int) -> Resources:
    """What each task of a stage asks for: the stage's own values, else those of the job."""
    own, job = spec.stages[stage], spec.options
    return Resources(
        cpus=job.cpus if own.cpus is None else own.cpus,
        memory_bytes=(job.memory_bytes or 0) if own.memory_bytes is None else own.memory_bytes,
        gpus=job.gpus if own.gpus is None else own.gpus,
        labels=job.labels if own.labels is None else own.labels,
    )


def missing_labels(wanted: Iterable[str], declared: Sequence[str]) -> list[str]:
    """The wanted labels that a node lacks. A bare name is matched by any value of that name."""
    names = [label.partition("=")[0] for label in declared]
    return [label for label in wanted if label not in declared and label not in names]
