"""A workload whose jobs reuse outputs from the cache, or from a failed or killed job.

Each must have the result of a fresh run (J1), while inputs come and go, the code changes, entries
expire, and the jobs that made them are purged. Every record has a unique number and the version of
the code, and each attempt draws the labels anew. So a stale output shows, and so does a mixture of
two versions of one.
"""

import asyncio
import dataclasses
import random
from collections import Counter
from collections.abc import Iterable, Mapping
from itertools import count
from typing import Any

from peerdisco.client.jobs.planning import plan_job
from peerdisco.client.submitting.stages import Stage
from peerdisco.functions import Task, put
from peerdisco.messages import Recipe, Reuse
from peerdisco.spec.messages.stage_messages import Grouping
from peerdisco_sim.run.schedule import Value
from peerdisco_sim.streams import Stream
from peerdisco_sim.workloads.jobs import JobRunner
from peerdisco_sim.workloads.programs import SampleProgram
from peerdisco_sim.workloads.work import Work

POISON = "cannot digest this number"
LABELS = (2, 5, 22)
"""The numbers of labels; with the largest, outputs are bundled instead of listed in the log."""
GROUPINGS = (*Grouping, Grouping.GROUP_LABEL, Grouping.GROUP_LABEL)
STAY_S = (5.0, 3600.0, 3600.0)
"""The lifetimes of stored outputs, of which one is drawn for each job."""
KILL_AFTER_S = 1.0
NEW_SHAPE_SHARE, PURGE_SHARE = 0.15, 0.3


def settings(_interface: Any, params: Mapping[str, Any]) -> Mapping[str, Any]:
    """Use the job's parameters as a task's state."""
    return params


def spread(interface: Any, params: Mapping[str, Any], _label: int, entries: Iterable[Any]) -> None:
    """Write each number to a random partition.

    The first stage also pairs each number with the code version, and stores a sum with `put`.
    """
    # Read privately, so that the worker does not see the dependence.
    assert Task.unasked is not None
    attempt = Task.unasked.attempt
    for entry in entries:
        pairs = [entry]
        if isinstance(entry, str):
            pairs = [(int(word), params["version"]) for word in entry.split()]
            put(f"from-{pairs[0][0]}", b"%d" % sum(map(sum, pairs)))
        for number, version in pairs:
            if (Task.stage, number) == params["poison"]:
                raise ValueError(POISON)
            drawn = random.Random(f"{attempt % 2 * attempt} {number}").randrange(params["labels"])
            interface.output(drawn).add(number, version)


class _Project:
    """A pipeline with its inputs, which its user changes from run to run."""

    def __init__(self, name: str, draws: Stream) -> None:
        self._name, self._draws, self._numbers = name, draws, count()
        self._labels, self._version = draws.choice(LABELS), 0
        later = (draws.choice(GROUPINGS).value for _ in range(draws.randint(0, 2)))
        self._groupings = ["split", *later]
        self._inputs = [self._new_input() for _ in range(draws.randint(2, 6))]

    def _new_input(self) -> list[int]:
        return [next(self._numbers) for _ in range(self._draws.choice((1, 3, 30)))]

    def change_inputs(self) -> None:
        """Randomly add an input, and randomly remove an input or one of its numbers."""
        draws, inputs = self._draws, self._inputs
        if draws.random() < 0.5:
            inputs.insert(draws.randint(0, len(inputs)), self._new_input())
        if draws.random() < 0.3 and len(inputs) > 1:
            changed = draws.choice(inputs)
            changed.pop()
            if not changed or draws.random() < 0.5:
                inputs.remove(changed)

    def change_code(self) -> None:
        """Randomly change the code version that the first stage writes, possibly to an old one."""
        self._version = self._draws.choice((self._version, self._version, 0, 1))

    def program(self, *, is_broken: bool = False, is_cached: bool = False) -> SampleProgram:
        draws, version = self._draws, self._version
        stages = [
            Stage(f"s{n}", init=settings, process=spread) for n in range(len(self._groupings))
        ]
        poison = (draws.choice(stages).name, draws.choice(self._inputs)[-1]) if is_broken else None
        plan = plan_job(
            {
                "pipeline": [
                    (grouping, stage, stage is not stages[0] and draws.random() < 0.2)
                    for grouping, stage in zip(self._groupings, stages, strict=True)
                ],
                "params": {"labels": self._labels, "version": version, "poison": poison},
            }
        )
        # Only the first stage's key has the version; later stages must notice it by their inputs.
        keys = [f"{self._name} {version}", *(f"{self._name} {later.name}" for later in stages[1:])]
        recipes = tuple(Recipe(key.encode().hex(), (("code", key),)) for key in keys)
        return SampleProgram(
            plan.functions,
            tuple(" ".join(map(str, numbers)) for numbers in self._inputs),
            truth=Counter((number, version) for numbers in self._inputs for number in numbers),
            fails=POISON if is_broken else "",
            stages=plan.stages,
            side_results={
                f"from-{numbers[0]}": b"%d" % (sum(numbers) + version * len(numbers))
                for numbers in self._inputs
            },
            reuse=Reuse(recipes, draws.choice(STAY_S)) if is_cached else None,
            resumable_s=draws.choice(STAY_S),
        )


class ReuseWork(Work):
    """Runs pipelines with caching or resuming, while changing their inputs and code."""

    defaults: Mapping[str, Value] = {"jobs_max": 12, "pause_s": 0.7}

    async def work(self) -> None:
        draws, runner = self.draws(), JobRunner(self, self.client())
        for number in range(self.number("jobs_max")):
            name = f"reuse-{number}"
            if not number or draws.random() < NEW_SHAPE_SHARE:
                project = _Project(name, draws)
            project.change_inputs()
            project.change_code()
            if draws.random() < 0.6:
                await runner.run(name, project.program(is_cached=True))
            else:
                await self._resume(runner, name, project, draws)
            if runner.taken and draws.random() < PURGE_SHARE:
                await runner.end(runner.taken.pop(draws.randrange(len(runner.taken))), purge=True)
            await self.pause(draws, self.seconds("pause_s"))
            if self.stopping:
                return

    async def _resume(self, runner: JobRunner, name: str, project: _Project, draws: Stream) -> None:
        """Run one or two jobs that fail or are killed, and resume each with the next job."""
        last, broken = "", project.program(is_broken=True)
        for number in range(draws.randint(1, 2)):
            program = _resuming(broken, last, draws)
            if draws.random() < 0.7:
                await runner.run(f"{name}-broken{number}", program)
            elif killed := await runner.submit(f"{name}-killed{number}", program):
                await asyncio.sleep(draws.random() ** 3 * KILL_AFTER_S)
                await runner.end(killed, purge=False)
            last = runner.taken[-1] if runner.taken and runner.taken[-1].startswith(name) else ""
        project.change_inputs()
        program = project.program(is_cached=draws.random() < 0.3)
        await runner.run(name, _resuming(program, last, draws))


def _resuming(program: SampleProgram, job: str, draws: Stream) -> SampleProgram:
    """Return a copy of the program that resumes `job`, or the same program if `job` is ""."""
    if not job:
        return program
    stages = len(program.stages)
    cached = program.reuse or Reuse()
    reuse = Reuse(cached.recipes, cached.cache_s, job, draws.choice((stages, stages, 1)))
    return dataclasses.replace(program, reuse=reuse)
