"""A workload in which run-time decisions determine which inputs later stages scan.

A decision may change when tasks are run again.

Each attempt draws its labels and its contribution anew, yet every number of every input must be in
the results once (J1). Its value shows the findings of its input, and how many numbers the first
stage has read. Some stages divide a heavy label. Jobs share a cache, or resume one that has failed.
"""

import random
from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from itertools import count
from typing import Any

from peerdisco.client.jobs.planning import plan_job
from peerdisco.client.submitting.stages import Stage
from peerdisco.functions import Task
from peerdisco.functions.contributions import contribute, total
from peerdisco.functions.counters import increment_counter
from peerdisco.functions.findings import findings, report_finding
from peerdisco.messages import FileGroups, Recipe, Reuse
from peerdisco.spec.messages.stage_messages import Decision, StageInput
from peerdisco_sim.run.client import Client
from peerdisco_sim.run.schedule import Value
from peerdisco_sim.streams import Stream
from peerdisco_sim.workloads.batch import BatchWork
from peerdisco_sim.workloads.jobs import JobRunner
from peerdisco_sim.workloads.programs import SampleProgram
from peerdisco_sim.world.processes import computing

LISTED = (
    (),
    (StageInput("b", within=("s0",)),),
    (StageInput("b", beyond=("s0",)), StageInput("c", within=("s1",))),
    (StageInput("c", beyond=("s1",)), StageInput("d")),
)
"""The inputs of each stage. A decision has the name of the stage that makes it."""
NAMES = "abcd"
GROUPED = FileGroups("a", 2), FileGroups("c", 2)
"""In some queries, one task reads several parts of these inputs."""
DRAWN_MAX, LIMIT = 10, 10
"""Each task contributes a size below `DRAWN_MAX`, and about two such sizes reach `LIMIT`."""
FOUND_EVERY = 23
"""A number that is a multiple of this is a finding, which doubles the values of its whole input."""
POISON = "cannot digest this stage"
STAY_S, WORK_S = 3600.0, 0.05
INPUTS_MAX = 3
NEW_SHAPE_SHARE = 0.3


@dataclass(slots=True)
class _State:
    """A task's state: the job's parameters, and the count of numbers that it has scanned."""

    labels: int
    poisoned: str
    scanned: int = 0


def begin(_interface: Any, params: tuple[int, str]) -> _State:
    """Make a task's state."""
    return _State(*params)


def _attempt() -> int:
    assert Task.unasked is not None
    return Task.unasked.attempt  # unnoticed by the cache


def _stage() -> str:
    assert Task.unasked is not None
    return Task.unasked.stage


def pass_on(interface: Any, state: _State, _label: int, entries: Iterable[Any]) -> None:
    """Pass on the numbers from a scanned input or from an earlier stage.

    About half of them go to partition 0, and the others to random partitions.
    """
    name, (share, shares) = Task.input_name(), interface.share
    pairs = [pair for pair in entries if name or pair[0] % shares == share]
    if name:
        pairs = _scanned(name, [int(word) for text in pairs for word in text.split()])
        state.scanned += len(pairs)
    for number, value in pairs:
        drawn = random.Random(f"{_attempt()} {number}").randrange(-state.labels, state.labels)
        interface.output(max(0, drawn)).add(number, value)


def _scanned(name: str, numbers: list[int]) -> list[tuple[int, int]]:
    increment_counter(name, len(numbers))
    known = findings(name)
    if known is None and any(number % FOUND_EVERY == 0 for number in numbers):
        report_finding(name, b"")
    return [(number, _value(name, bool(known), total("numbers"))) for number in numbers]


def _value(name: str, is_found: bool, first_numbers: int) -> int:
    return (1 + is_found) * (1 if name == "a" else first_numbers)


def end(_interface: Any, state: _State) -> None:
    """Publish sizes (contributions) on which the job's run-time decisions are based.

    One size differs from attempt to attempt. The first stage also publishes a size that does not.
    """
    if _stage() == state.poisoned:
        raise ValueError(POISON)
    contribute(_stage(), random.Random(_attempt()).randrange(DRAWN_MAX), b"")
    if _stage() == "s0":
        contribute("numbers", state.scanned, b"")
    computing().spend(WORK_S)


class _Query:
    """A pipeline whose inputs change from run to run."""

    def __init__(self, name: str, draws: Stream) -> None:
        self._name, self._draws, self._numbers = name, draws, count(1)
        self._is_auto = draws.random() < 0.5
        later = ("group_label", "group_label", "split")
        self._groupings = ["split", *(draws.choice(later) for _ in LISTED[1:])]
        self._labels = 2 if "split" in self._groupings[1:] else draws.choice((3, 40))
        self._inputs = {name: [self._text(), self._text()] for name in NAMES}

    def _text(self) -> list[int]:
        return [next(self._numbers) for _ in range(self._draws.choice((1, 3, 3, 30)))]

    def change(self) -> None:
        """Add a part to a random input, dropping its oldest part if it then has too many."""
        name = self._draws.choice(NAMES)
        self._inputs[name] = [*self._inputs[name], self._text()][-INPUTS_MAX:]

    @property
    def counts(self) -> dict[str, int]:
        return {name: sum(map(len, parts)) for name, parts in self._inputs.items()}

    def program(self, *, is_cached: bool, poisoned: str = "") -> SampleProgram:
        pipeline = [(step, self._stage(number)) for number, step in enumerate(self._groupings)]
        inputs = {name: ["raw://"] for name in NAMES}
        plan = plan_job(
            {"pipeline": pipeline, "inputs": inputs, "params": (self._labels, poisoned)}
        )
        keys = (f"{self._name} {step.name}".encode().hex() for step in plan.stages)
        parts = [(name, part) for name, chunks in self._inputs.items() for part in chunks]
        with_findings = [name for name, part in parts if any(n % FOUND_EVERY == 0 for n in part)]
        return SampleProgram(
            plan.functions,
            tuple(" ".join(map(str, part)) for _, part in parts),
            input_names=tuple(name for name, _ in parts),
            file_groups=GROUPED if self._is_auto else (),
            truth=Counter(
                (number, _value(name, name in with_findings, self.counts["a"]))
                for name, part in parts
                for number in part
            ),
            fails=POISON if poisoned else "",
            stages=plan.stages,
            auto_partitions=self._is_auto,
            reuse=Reuse(tuple(map(Recipe, keys)), STAY_S) if is_cached else None,
            resumable_s=STAY_S,
        )

    def _stage(self, number: int) -> Stage:
        name = f"s{number}"
        spec = {
            "inputs": LISTED[number],
            "decisions": (Decision(name, LIMIT * (1 + number), "within", "beyond"),),
            "tasks_min": 5,
            "divides": True,
        }
        return Stage(name, begin, pass_on, end, _spec=spec)


class ScansWork(BatchWork):
    """Runs pipelines that scan named inputs, and changes an input before each run."""

    def __init__(self, name: str, params: Mapping[str, Value]) -> None:
        super().__init__(name, params)
        self._query: _Query | None = None

    async def one(self, client: Client, draws: Stream, job: str) -> None:
        if self._query is None or draws.random() < NEW_SHAPE_SHARE:
            self._query = _Query(job, draws)
        query, runner = self._query, JobRunner(self, client)
        if draws.random() < 0.3:
            poisoned = draws.choice(("s2", "s3"))
            await runner.run(f"{job}-broken", query.program(is_cached=False, poisoned=poisoned))
        query.change()
        program = query.program(is_cached=draws.random() < 0.4)
        if runner.taken:
            cached = program.reuse or Reuse()
            program = replace(
                program, reuse=Reuse(cached.recipes, cached.cache_s, runner.taken[-1], len(LISTED))
            )
        finished = await runner.run(job, program)
        if finished is not None and dict(finished.view.counters) != query.counts:
            self.wrong("J1 wrong counters", f"{job}: {finished.view.counters} for {query.counts}")
