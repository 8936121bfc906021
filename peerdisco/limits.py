"""Limits of a job's shape, which `docs/scale.md` lists. Pure.

Stages and outputs are written to the job's log, where an entry has a limited size, and a label
names a file. The limits are far above real use; they turn a job that would hang or take a node's
memory into a message.
"""

from __future__ import annotations

from collections.abc import Sequence

STAGES_MAX = 10_000
STAGE_NAME_CHARACTERS_MAX = 255
PARTITIONS_MAX = (1 << 63) - 1
"""Only those that get records cost anything, and these are outputs."""
LABEL_DIGITS_MAX = 40
"""Enough for a hash of 128 bits."""
OUTPUTS_MAX = 100_000
"""Of one task: a file for each label, or each file that a worker in another language names."""
ZIP_ENTRIES_MAX = 100_000
"""Of the zip in one of Disco's job packs, which every task unpacks."""
SPEC_BYTES_MAX = 31 << 20
"""Of all that a job's pack says of it, apart from its functions: that is one entry of its log."""

_LABEL_END = 10**LABEL_DIGITS_MAX


class OverLimit(ValueError):
    """A job asks for more than any job may. The message says what to change."""


def check_stages(names: Sequence[str]) -> None:
    """Raises OverLimit."""
    if len(names) > STAGES_MAX:
        raise OverLimit(
            f"a job can have at most {STAGES_MAX} stages, not {len(names)}: split it into "
            "several jobs"
        )
    for name in names:
        if len(name) > STAGE_NAME_CHARACTERS_MAX:
            raise OverLimit(
                f"the name of the stage {name[:40]!r}... has {len(name)} characters: use at most "
                f"{STAGE_NAME_CHARACTERS_MAX}"
            )


def check_partitions(count: int) -> None:
    """Raises OverLimit."""
    if not 0 <= count <= PARTITIONS_MAX:
        raise OverLimit(
            f"partitions must be from 0 to {PARTITIONS_MAX}: use a few for each slot of the cluster"
        )


def check_label(label: int) -> None:
    """Raises OverLimit."""
    if abs(label) >= _LABEL_END:
        raise OverLimit(f"a label can have at most {LABEL_DIGITS_MAX} digits: use smaller numbers")


def check_outputs(count: int) -> None:
    """Raises OverLimit."""
    if count > OUTPUTS_MAX:
        raise OverLimit(
            f"a task can write at most {OUTPUTS_MAX} outputs: use fewer partitions, labels or files"
        )
