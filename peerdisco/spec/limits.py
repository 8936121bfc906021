"""Limits on the size of a job, such as its numbers of stages and partitions.

`docs/reference/limits.md` lists them. Pure: it does no I/O and reads no clock.

Stages and outputs are written to the job's log, where an entry has a limited size, and a label
names a file. The limits are far above real use. A job that would hang or exhaust a node's memory
gets an error message instead.
"""

from collections.abc import Sequence

STAGES_MAX = 10_000
STAGE_NAME_CHARACTERS_MAX = 255
PARTITIONS_MAX = (1 << 63) - 1
"""Only partitions that get records cost anything, and `OUTPUTS_MAX` limits those."""
LABEL_DIGITS_MAX = 40
"""Enough for a hash of 128 bits."""
OUTPUTS_MAX = 100_000
"""The most outputs of a task: one per label, or per file of a worker in another language."""
ZIP_ENTRIES_MAX = 100_000
"""The most entries in the zip of a Disco job pack, which every task unpacks."""
SPEC_BYTES_MAX = 31 << 20
"""The largest size of a job's spec, which is one entry of its log."""

_LABEL_END = 10**LABEL_DIGITS_MAX


class OverLimit(ValueError):
    """A job exceeds a fixed limit, such as the number of stages.

    The message says what to change.
    """


def check_stages(names: Sequence[str]) -> None:
    """Raise OverLimit if there are too many stages, or a name is too long."""
    if len(names) > STAGES_MAX:
        raise OverLimit(
            f"a job can have at most {STAGES_MAX} stages, not {len(names)}: split it into "
            f"several jobs"
        )
    for name in names:
        if len(name) > STAGE_NAME_CHARACTERS_MAX:
            raise OverLimit(
                f"the name of the stage {name[:40]!r}... has {len(name)} characters: use at most "
                f"{STAGE_NAME_CHARACTERS_MAX}"
            )


def check_partitions(count: int) -> None:
    """Raise OverLimit if the number of partitions is out of range."""
    if not 0 <= count <= PARTITIONS_MAX:
        raise OverLimit(
            f"partitions must be from 0 to {PARTITIONS_MAX}: use a few partitions for each slot "
            f"of the cluster"
        )


def check_label(label: int) -> None:
    """Raise OverLimit if an output label (partition number) has too many digits."""
    if abs(label) >= _LABEL_END:
        raise OverLimit(f"a label can have at most {LABEL_DIGITS_MAX} digits: use smaller numbers")


def check_outputs(count: int) -> None:
    """Raise OverLimit if a task has too many outputs."""
    if count > OUTPUTS_MAX:
        raise OverLimit(
            f"a task can write at most {OUTPUTS_MAX} outputs: use fewer partitions, labels or files"
        )
