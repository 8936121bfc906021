"""What tasks ask for (`Resources`) and what nodes have (`Capacity`). Pure.

`startup/capacity.py` finds what a node has, and `coordination/` reserves it.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from peerdisco.messages import GPU, Capacity, JobSpec, Resources, StageSpec
from peerdisco.spec.wire_versions import Feature

GPU_VARIABLE = "CUDA_VISIBLE_DEVICES"
CPUS_MAX = 1024
GPUS_MAX = 128
LABELS_BYTES_MAX = 200
"""The largest size of a node's labels with commas: one gossiped value must hold them."""

THREAD_VARIABLES = (
    "OMP_NUM_THREADS",  # also Arrow, torch and scikit-learn
    "OPENBLAS_NUM_THREADS",
    "MKL_NUM_THREADS",
    "BLIS_NUM_THREADS",
    "VECLIB_MAXIMUM_THREADS",
    "NUMEXPR_NUM_THREADS",
    "NUMEXPR_MAX_THREADS",
    "NUMBA_NUM_THREADS",
    "POLARS_MAX_THREADS",
    "RAYON_NUM_THREADS",  # tokenizers, and other libraries in Rust
    "TF_NUM_INTRAOP_THREADS",
    "LOKY_MAX_CPU_COUNT",  # joblib's n_jobs=-1
)

Variables = tuple[tuple[str, str], ...]
"""Environment variables that a task's process has from its start: libraries read them only once."""

_LABEL = re.compile(r"[\w./-]+(=[\w./:+-]+)?", re.ASCII)


class Reserved(NamedTuple):
    """What the running tasks of a node have; `gpus` are the thousandths of each device."""

    slots: int
    memory_bytes: int
    gpus: tuple[int, ...]


def reserved(need: Resources, capacity: Capacity) -> Resources:
    """What a node sets aside for a task: everything, if it asks for more memory than there is."""
    if need.memory_bytes <= capacity.memory_bytes:
        return need
    if need.is_run:
        return replace(need, memory_bytes=capacity.memory_bytes)
    slots = max(need.slots, capacity.slots) if capacity.memory_bytes else need.slots
    return Resources(slots, capacity.memory_bytes, need.gpus, need.labels)


def tasks_at_once(need: Resources, capacity: Capacity) -> int:
    """How many such tasks an idle node can run side by side."""
    if missing_labels(need.labels, capacity.labels):
        return 0
    need = reserved(need, capacity)
    counts = [1 if need.is_run else capacity.slots // need.slots]
    if need.memory_bytes:
        counts.append(capacity.memory_bytes // need.memory_bytes)
    if need.gpus:
        counts.append(capacity.gpus * max(1, GPU // need.gpus) // max(1, need.gpus // GPU))
    return min(counts)


def taken_by(tasks: Iterable[tuple[Resources, Sequence[int]]], capacity: Capacity) -> Reserved:
    """The sum of these tasks' resources; each comes with the numbers of its devices."""
    slots, memory_bytes, gpus = 0, 0, [0] * capacity.gpus
    for asked, devices in tasks:
        has = reserved(asked, capacity)
        slots, memory_bytes = slots + has.slots, memory_bytes + has.memory_bytes
        for device in devices:
            gpus[device] += min(asked.gpus, GPU)
    return Reserved(slots, memory_bytes, tuple(gpus))


def resources_of(spec: JobSpec, stage: int) -> Resources:
    """What each task of a stage asks for: the stage's own values, else those of the job.

    The cluster's default for memory is only a limit, and reserves nothing. A job that a task has
    submitted reserves no memory either, or it could wait forever for that task's memory.
    """
    own, job = spec.stages[stage], spec.options
    is_only_limit = job.is_nested or (job.has_default_memory and own.memory_bytes is None)
    return Resources(
        cpus=job.cpus if own.cpus is None else own.cpus,
        memory_bytes=0 if is_only_limit else memory_limit(spec, stage),
        gpus=job.gpus if own.gpus is None else own.gpus,
        labels=job.labels if own.labels is None else own.labels,
        is_run=spec.run is not None,
    )


def memory_limit(spec: JobSpec, stage: int) -> int:
    """The memory limit of the processes of a stage's tasks; 0 for none."""
    own = spec.stages[stage].memory_bytes
    return (spec.options.memory_bytes or 0) if own is None else own


def has_own_memory(spec: JobSpec, stage: int) -> bool:
    """Whether the tasks of a stage have a memory limit that is not the cluster's default."""
    is_default = spec.options.has_default_memory and spec.stages[stage].memory_bytes is None
    return memory_limit(spec, stage) > 0 and not is_default


def task_variables(asked: Resources, devices: Sequence[str]) -> Variables:
    """The environment variables of a task with these GPUs, only for what it asks for."""
    threads = [(name, str(asked.cpus)) for name in THREAD_VARIABLES if asked.cpus]
    return (*threads, (GPU_VARIABLE, ",".join(devices))) if asked.gpus else tuple(threads)


def wire_of_stages(stages: Iterable[StageSpec]) -> int:
    """The lowest wire version whose nodes give these stages their own resources."""
    own = (value for one in stages for value in (one.cpus, one.memory_bytes, one.gpus, one.labels))
    return Feature.RESOURCES.since if any(value is not None for value in own) else 1


def check_resources(asked: Resources) -> None:
    """Raise ValueError for resources that peerdisco's own client never asks for."""
    is_whole = asked.gpus % GPU == 0 and 0 <= asked.gpus <= GPUS_MAX * GPU
    if not 0 <= asked.cpus <= CPUS_MAX or not (is_whole or 0 < asked.gpus < GPU):
        raise ValueError(f"cpus={asked.cpus}, gpus={asked.gpus} thousandths")
    if asked.memory_bytes < 0:
        raise ValueError(f"memory={asked.memory_bytes}")
    checked_labels(asked.labels)


def checked_labels(labels: str | Iterable[str]) -> tuple[str, ...]:
    """Labels without repeats, from a list or a text with commas. Raises ValueError."""
    if isinstance(labels, str):
        labels = filter(None, (one.strip() for one in labels.split(",")))
    unique = tuple(dict.fromkeys(labels))
    for label in unique:
        if not _LABEL.fullmatch(label):
            raise ValueError(
                f"{label!r:.100} is no label: use name or name=value, made of A-Z a-z 0-9 _ - . /"
            )
    if (size := len(",".join(unique))) > LABELS_BYTES_MAX:
        raise ValueError(f"they have {size} characters together: use at most {LABELS_BYTES_MAX}")
    return unique


def missing_labels(wanted: Iterable[str], declared: Sequence[str]) -> list[str]:
    """The wanted labels that a node lacks. A bare name is matched by any value of that name."""
    names = [label.partition("=")[0] for label in declared]
    return [label for label in wanted if label not in declared and label not in names]
