"""`JobSnapshot`: the stored form of a job's state, and its encoding. This module is pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

import msgspec

from peerdisco.messages import Input, JobSpec, TaskError
from peerdisco.node.coordination.state.log_events import JobPhase
from peerdisco.node.coordination.state.messages import Event
from peerdisco.node.coordination.state.parts.items import Items
from peerdisco.node.coordination.state.task_blocks import TaskBlocks
from peerdisco.node.coordination.state.tasks import Attempt, StageState
from peerdisco.spec.call_limits import CallCounts
from peerdisco.spec.counters import Counters
from peerdisco.spec.error_groups import ErrorGroup
from peerdisco_common.codec import array_head, encode


class JobSnapshot(msgspec.Struct, frozen=True, array_like=True):
    """The fields of a `JobState` that cannot be derived, as they are stored on disk.

    Add new fields at the end, with a default, so that older snapshots can still be read. Each field
    is copied from the `JobState` attribute of the same name, unless `ELSEWHERE` lists it.
    `replica.py` explains the field `newer`.
    """

    spec: JobSpec | None
    pack: str
    submitted_at: float
    inputs: tuple[Input, ...] | None
    input_nodes: tuple[str, ...]
    stages: list[StageState]
    attempts: dict[int, Attempt]
    lost_attempts: dict[int, Attempt]
    attempts_given: int
    phase: JobPhase
    results: tuple[tuple[str, ...], ...]
    error: TaskError | None
    fatal_error: TaskError | None
    ended_at: float
    events: list[Event]
    events_total: int
    coordinator: str
    version: int
    wire: int = 1
    printed: list[Event] = []
    warnings: list[Event] = []
    ready_at: float = 0.0
    listed: list[tuple[bytes, int]] | None = None
    lacks_inputs: bool = False
    blocks: list[list[bytes]] | None = None
    coordinators: list[tuple[float, str]] = []
    failed_inputs: int = 0
    input_error: TaskError | None = None
    logged_pack: bytes = b""
    logged_results: tuple[bytes, ...] = ()
    newer: bytes = b""
    is_withheld: bool = False
    column_orders: dict[str, int] = {}
    ranges: str | None = None
    items: Items | None = None
    lacks: tuple[str, ...] = ()
    recipe_changes: tuple[str, ...] | None = None
    errors: tuple[ErrorGroup, ...] = ()
    reservations: dict[int, int] = {}
    builds: dict[str, tuple[float, float]] = {}
    heavy_keys: dict[int, Counters] = {}
    calls: dict[int, CallCounts] = {}


ELSEWHERE = {
    "events": "history.events",
    "events_total": "history.events_total",
    "printed": "history.printed",
    "warnings": "history.warnings",
    "column_orders": "history.column_orders",
    "errors": "history.errors",
    "builds": "history.builds",
    "heavy_keys": "history.heavy_keys",
    "ranges": "sampling.ranges",
    "ready_at": "temporary.ready_at",
    "failed_inputs": "failed_inputs.count",
    "input_error": "failed_inputs.last_error",
    "reservations": "reservations.by_stage",
}
"""The attribute paths of the fields that belong to the state's history or to one of its parts."""
_PLAIN = tuple(
    name for name in JobSnapshot.__struct_fields__ if name not in ("listed", "blocks", "newer")
)


def read_fields(state: object) -> dict[str, Any]:
    """Return the values that a snapshot stores of a `JobState`, by field name."""
    return {name: getattr(*_place(state, name)) for name in _PLAIN}


def write_fields(state: object, image: JobSnapshot) -> None:
    """Copy the fields of a snapshot into a `JobState`."""
    for name in _PLAIN:
        setattr(*_place(state, name), getattr(image, name))


def _place(state: object, field: str) -> tuple[object, str]:
    owner, _, name = ELSEWHERE.get(field, field).rpartition(".")
    return getattr(state, owner) if owner else state, name


def pieces(
    image: JobSnapshot, stages: Sequence[StageState], blocks: TaskBlocks, *, grows: bool
) -> Iterator[bytes]:
    """Encode a snapshot one field at a time, and its tasks one block at a time."""
    yield array_head(len(image.__struct_fields__))
    for name in image.__struct_fields__:
        if name != "blocks" or image.listed is None:
            yield encode(getattr(image, name))
            continue
        yield array_head(len(stages))
        for number, stage in enumerate(stages):
            yield from blocks.encode(number, stage.tasks, of_inputs=number == 0 and grows)
