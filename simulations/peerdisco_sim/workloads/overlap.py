"""A workload whose stages overlap like those of a query: read, decode, model and write.

The "type" of a number is its count of trailing zero bits, and the final type is the largest one.
Each record of the results shows the types that the last two stages have used, which must be the
final ones, and the records must be in order (J1). Some jobs are cached or resumed.
"""

from collections import Counter
from collections.abc import Iterable
from dataclasses import replace
from itertools import accumulate, pairwise, starmap
from operator import attrgetter
from typing import Any, ClassVar, NamedTuple

from peerdisco.client.jobs.planning import plan_job
from peerdisco.client.submitting.stages import Stage
from peerdisco.functions import Task, put
from peerdisco.functions.task import note_use, values_with
from peerdisco.messages import Recipe, Reuse, RunOptions
from peerdisco.node.coordination.state.side_results import list_side_results
from peerdisco.spec.reports.counters import ROWS_DIVIDED
from peerdisco.spec.running_task import RUNNING
from peerdisco.spec.shuffle.contributions import INFERRED_TYPES
from peerdisco_sim.run.arena import Arena
from peerdisco_sim.run.client import Client
from peerdisco_sim.streams import Stream
from peerdisco_sim.workloads.batch import BatchWork
from peerdisco_sim.workloads.jobs import JobRunner
from peerdisco_sim.workloads.programs import SampleProgram
from peerdisco_sim.workloads.resources import GIGABYTE, TIMEOUT_S
from peerdisco_sim.world.processes import computing

POISON = "cannot digest this number"
TASK_NUMBERS = 2
STAY_S, WORK_S = 3600.0, 0.05
WRITTEN_BYTES = 600


class _Params(NamedTuple):
    """How a job's functions behave.

    Attributes:
        needed_type: The model fails if it receives a smaller type.
        poisoned: The number on which the model always fails, or 0.
        is_repeatable: If False, each attempt of `decode` writes other bytes.
    """

    needed_type: int
    poisoned: int
    is_repeatable: bool


def begin(_interface: Any, params: tuple[int, int, bool]) -> _Params:
    """Make a task's state."""
    return _Params(*params)


def divide(interface: Any, _state: _Params, _label: int, texts: Iterable[str]) -> None:
    """Cut the numbers of an input into small tasks."""
    assert Task.unasked is not None
    for index, word in enumerate(word for text in texts for word in text.split()):
        interface.output(index // TASK_NUMBERS).add(int(word), 0)
        Task.unasked.counts[ROWS_DIVIDED] = index + 1


def decode(interface: Any, state: _Params, _label: int, pairs: Iterable[tuple[int, int]]) -> None:
    """Pass the numbers on, and publish their types."""
    assert Task.unasked is not None
    for number, _ in pairs:
        interface.output(0).add(number, 0 if state.is_repeatable else Task.unasked.attempt)
        put(*_describe_type("decode", _type_of(number)))
        computing().spend(WORK_S * (1 + number % 3))


def model(interface: Any, state: _Params, _label: int, pairs: Iterable[tuple[int, int]]) -> None:
    """Pair each number with the largest known type, and publish that type in turn."""
    largest = max(_list_types("decode"))
    note_use("decode", bytes([largest]))
    for number, _ in pairs:
        if largest < state.needed_type or number == state.poisoned:
            raise ValueError(POISON if number == state.poisoned else "the type is not final")
        interface.output(0).add(number, largest)
        put(*_describe_type("model", largest))
        computing().spend(WORK_S)


def write(interface: Any, _state: _Params, _label: int, pairs: Iterable[tuple[int, int]]) -> None:
    """Add all types that the model has published."""
    types = _list_types("model")
    note_use("model", types)
    for number, used in pairs:
        interface.output(0).add(number, (used, *types))


def _type_of(number: int) -> int:
    return (number & -number).bit_length()


def _describe_type(stage: str, kind: int) -> tuple[str, bytes]:
    return f"{INFERRED_TYPES}{stage}:{kind}", bytes([kind])


def _list_types(stage: str) -> bytes:
    ask, RUNNING.ask = RUNNING.ask, _read_types
    try:
        return b"".join(values_with(f"{INFERRED_TYPES}{stage}:"))
    finally:
        RUNNING.ask = ask


def _read_types(_request: str) -> dict[str, bytes]:
    """Read the types from the job's newest replica, as simulated workers cannot ask their nodes."""
    task, arena = Task.unasked, OverlapWork.running_in
    assert task is not None
    nodes = filter(None, map(arena.node, arena.up))
    groups = filter(None, (node.coordination.groups._hosted.get(task.jobname) for node in nodes))
    state = max((group.replica.state for group in groups), key=attrgetter("version"), default=None)
    if state is None or state.attempts_given < task.attempt:
        raise ConnectionError("the job has no coordinator")
    stored = list_side_results(state, with_outdated=True)
    return {key: bytes([int(key.rpartition(":")[2])]) for one in stored for key in one.keys}


class _Process:
    """A stage's function that receives all inputs of a task in their order, as a query's does."""

    peerdisco_ignores_labels = True

    def __init__(self, function: Any) -> None:
        self._function = function

    def __call__(self, interface: Any, state: _Params, label: int, records: Any) -> None:
        self._function(interface, state, label, records)

    def peerdisco_warm_up(self, _interface: Any) -> None:
        computing().spend(WORK_S)


class OverlapWork(BatchWork):
    """Runs pipelines whose stages overlap, while their types become known."""

    running_in: ClassVar[Arena]

    async def one(self, client: Client, draws: Stream, job: str) -> None:
        OverlapWork.running_in = self.arena
        runner = JobRunner(self, client)
        first = draws.randint(1, 64)
        sizes = draws.choices((0, 1, 5, 16), k=draws.choice((1, 3, 6)))
        parts = list(starmap(range, pairwise(accumulate([first, *sizes, 3]))))
        stages = self._draw_stages(draws)
        is_strict, is_repeatable = draws.random() < 0.4, draws.random() < 0.7
        reuse = None
        if draws.random() < 0.3:
            broken = _build_program(
                parts, stages, is_strict, draws.choice(parts[-1]), is_repeatable
            )
            await runner.run(f"{job}-broken", broken)
            reuse = Reuse((), 0, runner.taken[-1], len(stages)) if runner.taken else None
        elif draws.random() < 0.15:
            keys = (f"overlap {stage.name}".encode().hex() for stage in stages)
            reuse = Reuse(tuple(map(Recipe, keys)), STAY_S)
        program = _build_program(parts, stages, is_strict, 0, is_repeatable)
        await runner.run(job, replace(program, reuse=reuse))

    def _draw_stages(self, draws: Stream) -> list[Stage]:
        gpus = min(1, max((place.gpus for place in self.arena.schedule.places), default=0))
        specs: dict[Any, dict[str, Any]] = {
            divide: {},
            decode: {"overlaps": True},
            model: {"overlaps": True, "gathered_rows": draws.choice((0, 8))},
            write: {"overlaps": True, "gathered_bytes": WRITTEN_BYTES},
        }
        uses_gpu = {model: gpus, decode: gpus and draws.random() < 0.2}
        return [
            Stage(
                function.__name__,
                begin,
                _Process(function),
                combine=True,
                gpus=int(uses_gpu.get(function, 0)) or None,
                memory=draws.choice((None, None, GIGABYTE, 2 * GIGABYTE)),
                _spec=spec,
            )
            for function, spec in specs.items()
        ]


def _build_program(
    parts: list[range], stages: list[Stage], is_strict: bool, poisoned: int, is_repeatable: bool
) -> SampleProgram:
    numbers = [number for part in parts for number in part]
    final = max(map(_type_of, numbers))
    params = final * is_strict, poisoned, is_repeatable
    pipeline = [("split", stage) for stage in stages]
    plan = plan_job({"pipeline": pipeline, "input": ["raw://"], "params": params})
    types = [_describe_type("decode", _type_of(number)) for number in numbers]
    return SampleProgram(
        plan.functions,
        tuple(" ".join(map(str, part)) for part in parts),
        truth=Counter((number, (final, final)) for number in numbers),
        ordered=True,
        is_listed_in_order=True,
        side_results=dict([*types, _describe_type("model", final)]),
        fails=POISON if poisoned else "",
        stages=plan.stages,
        options=RunOptions(timeout_s=TIMEOUT_S),
        resumable_s=STAY_S,
    )
