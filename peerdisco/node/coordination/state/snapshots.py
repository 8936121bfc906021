"""`JobSnapshot`: the stored form of a job's state, and its encoding. This module is pure."""

from collections.abc import Iterator

import msgspec
from msgspec.structs import replace

from peerdisco.messages import Input, JobSpec
from peerdisco.node.coordination.state.dependencies import can_grow_first_stage
from peerdisco.node.coordination.state.input_list import InputList
from peerdisco.node.coordination.state.log_events import JobPhase
from peerdisco.node.coordination.state.parts.items import Items
from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.coordination.state.status_messages import Event, Loss
from peerdisco.node.coordination.state.tasks import Attempt, IdleTasks, StageState, has_segments
from peerdisco.spec.calls.call_limits import CallCounts
from peerdisco.spec.messages.task_messages import TaskError
from peerdisco.spec.reports.counters import Counters
from peerdisco.spec.reports.error_groups import ErrorGroup
from peerdisco_common.codec import array_head, encode


class JobSnapshot(msgspec.Struct, frozen=True, array_like=True):
    """The on-disk form of a `JobState`. It omits the fields that can be derived from others.

    Add new fields at the end, with a default, so that older snapshots can still be read. Each field
    is copied from the `JobState` attribute of the same name, unless `NESTED_FIELDS` lists it.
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
    failures: list[Event] = []
    incidents: list[Event] = []
    losses: list[Loss] = []


NESTED_FIELDS = {
    "events": "history.events",
    "events_total": "history.events_total",
    "failures": "history.failures",
    "incidents": "history.incidents",
    "losses": "history.losses",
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
_COPIED_FIELDS = tuple(
    name for name in JobSnapshot.__struct_fields__ if name not in ("listed", "blocks", "newer")
)


def encode_snapshot(state: JobState) -> bytes:
    """Encode the whole state. Equal states produce equal bytes."""
    return b"".join(stream_snapshot(state))


def stream_snapshot(state: JobState) -> Iterator[bytes]:
    """Capture the current state, and return an iterator that encodes it piece by piece."""
    # Work on a copy, because more events may be applied while the pieces are being encoded.
    state = state.draft()
    values = {name: getattr(*_locate_field(state, name)) for name in _COPIED_FIELDS}
    if isinstance(state.inputs, InputList):
        values["inputs"] = None
        values["listed"] = state.inputs.pieces
        # The tasks are stored in the field `blocks` instead.
        values["stages"] = [replace(stage, tasks=[]) for stage in state.stages]
    return _encode_fields(JobSnapshot(**values), state)


def _encode_fields(snapshot: JobSnapshot, state: JobState) -> Iterator[bytes]:
    """Encode a snapshot one field at a time, and the state's tasks one block at a time."""
    yield array_head(len(snapshot.__struct_fields__))
    for name in snapshot.__struct_fields__:
        if name != "blocks" or snapshot.listed is None:
            yield encode(getattr(snapshot, name))
            continue
        yield array_head(len(state.stages))
        for number, stage in enumerate(state.stages):
            has_task_per_input = number == 0 and can_grow_first_stage(state)
            yield from state.blocks.encode(
                number, stage.tasks, has_task_per_input=has_task_per_input
            )


def restore_state(snapshot: JobSnapshot) -> JobState:
    """Create a state from a decoded snapshot. Raises BadMessage."""
    state = JobState()
    if snapshot.spec is not None:
        state.begin(snapshot.spec, snapshot.wire)
    for name in _COPIED_FIELDS:
        owner, attribute = _locate_field(state, name)
        setattr(owner, attribute, getattr(snapshot, name))
    if snapshot.listed is not None:
        state.inputs = InputList(snapshot.listed)
        for number, blocks in enumerate(snapshot.blocks or ()):
            tasks = state.blocks.decode(number, blocks, len(state.inputs))
            state.stages[number].tasks = list(tasks)
    _rebuild_indexes(state)
    return state


def _rebuild_indexes(state: JobState) -> None:
    for number, attempt in state.attempts.items():
        state.attempts_on.setdefault(attempt.node, {})[number] = None
    for stage, stage_state in enumerate(state.stages):
        untried: list[int] = []
        retries: list[int] = []
        for number, task in enumerate(stage_state.tasks):
            if task.side_results:
                state.with_side_results[stage, number] = None
            if task.available and has_segments(task):
                state.segments_on[task.holder] = None
            if task.done or task.running:
                continue
            if task.is_untried:
                untried.append(number)
            else:
                retries.append(number)
        state.idle.append(IdleTasks(untried, retries))


def _locate_field(state: JobState, field: str) -> tuple[object, str]:
    """Return the object that holds a snapshot field's value, and the name of its attribute."""
    part, _, attribute = NESTED_FIELDS.get(field, field).rpartition(".")
    owner = getattr(state, part) if part else state
    return owner, attribute
