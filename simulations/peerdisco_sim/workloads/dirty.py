"""A workload whose jobs read data that contains bad records.

Each job's counters and skipped records must equal those of a plain loop over the same data. See
rule J1 in `simulations/RULES.md`.

Attempts fail halfway and partition differently, so that tasks of both stages run again even with
few faults. Jobs share a cache, and one that has exceeded its limit is resumed with a higher one.
Some have a finding, so that their maps run twice.

In slow jobs one reduce reads its inputs and then works on. If these are lost meanwhile, its backups
or the node's death re-open maps, and it may end the job before they are done again.
"""

import json
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any

from peerdisco.functions import Task, json_reader
from peerdisco.functions.counters import increment_counter
from peerdisco.functions.findings import findings, report_finding
from peerdisco.messages import Recipe, Reuse, RunOptions
from peerdisco.spec.messages.stage_messages import Grouping, StageSpec
from peerdisco_common.rest.bad_records import TOO_MANY, BadRecordList
from peerdisco_common.rest.jobs import JobView
from peerdisco_sim.run.client import Client, ClientError
from peerdisco_sim.run.excuses import destroys_data, hides_data
from peerdisco_sim.run.schedule import Value
from peerdisco_sim.streams import Stream
from peerdisco_sim.workloads.batch import BatchWork
from peerdisco_sim.workloads.jobs import READ_S, JobRunner
from peerdisco_sim.workloads.programs import SampleProgram
from peerdisco_sim.workloads.work import API
from peerdisco_sim.world.processes import computing

LINES = (*['{"n": %d, "size": 2}'] * 6, '{"n": %d}', '{"n": %d, "si')
"""Line templates: six valid ones, one that makes the map raise, and one that is not valid JSON."""
STAGES = (StageSpec("map", Grouping.SPLIT), StageSpec("reduce", Grouping.GROUP_LABEL))
RECIPES = tuple(Recipe(f"dirty {stage.name}".encode().hex(), ()) for stage in STAGES)
STAY_S = 3600.0
INPUTS_MAX = 6
FAILING_ATTEMPTS = (2, 5)
HEAVY, HEAVY_EVERY = "heavy", 97
"""A row whose number is a multiple of `HEAVY_EVERY` is a finding, which doubles all weights."""
SLOW_SHARE, SLOW_S = 0.4, 3.0


def _attempt() -> int:
    assert Task.unasked is not None
    return Task.unasked.attempt  # unnoticed by the cache


def warm_up(_rows: object, is_slow: bool) -> None:
    """Delay the start of a map task if the job is one of the slow jobs.

    The delay is as long as the job's slow reduce task takes.
    """
    computing().spend(is_slow * SLOW_S)


def weigh(row: Mapping[str, int], _params: object) -> Iterator[tuple[int, int]]:
    """Yield a row's weight, update counters, and sometimes fail.

    This is the map function.
    """
    increment_counter("parsed")
    is_heavy = findings(HEAVY) is not None
    if row["n"] % HEAVY_EVERY == 0 and not is_heavy:
        report_finding(HEAVY, b"%d" % row["n"])
    yield row["n"], 1 + is_heavy
    if _attempt() in FAILING_ATTEMPTS and row["n"] % 5 == 0:
        raise ConnectionError("the scales do not respond")
    increment_counter(f"size of kind {row['n'] % 3}", row["size"])


def by_attempt(key: int, partitions: int, is_slow: bool) -> int:
    """Choose a key's partition so that it differs between the attempts of a map task.

    A rerun map task then invalidates the reduce tasks that have already finished. Slow jobs always
    use the same partition.
    """
    return (key + (not is_slow) * _attempt() % 2) % partitions


def tally(pairs: Iterator[tuple[int, int]], is_slow: bool) -> Iterator[tuple[int, int]]:
    """Pass all pairs through, and add their keys to a counter. This is the reduce."""
    for pair in pairs:
        increment_counter("sum", pair[0])
        yield pair
    if is_slow and Task.unasked is not None and Task.unasked.taskid == 0:
        computing().spend(SLOW_S)


class _PlainLoop:
    """The expected results for some input texts, computed by a plain loop.

    `bad` lists the input number, the line number and the text of each bad record.
    """

    def __init__(self, texts: Sequence[str]) -> None:
        self.records: Counter[Any] = Counter()
        self.counters: Counter[str] = Counter()
        self.bad: list[tuple[int, int, str]] = []
        numbers, good = [], []
        for task, text in enumerate(texts):
            for number, line in enumerate(text.splitlines(), 1):
                try:
                    row = json.loads(line)
                    numbers.append(row["n"])
                    self.counters[f"size of kind {row['n'] % 3}"] += row["size"]
                except ValueError:
                    self.bad.append((task, number, line))
                except KeyError:
                    self.bad.append((task, number, repr(row)))
                else:
                    good.append(row["n"])
        self.counters.update(parsed=len(numbers), sum=sum(good))
        weight = 1 + any(number % HEAVY_EVERY == 0 for number in numbers)
        self.records.update((number, weight) for number in good)
        self.records_in = [len(good) + len(self.bad), len(good)]


class DirtyWork(BatchWork):
    """Runs jobs over a sliding window of dirty inputs, adding two new inputs for each job."""

    def __init__(self, name: str, params: Mapping[str, Value]) -> None:
        super().__init__(name, params)
        self._texts: tuple[str, ...] = ()

    async def one(self, client: Client, draws: Stream, job: str) -> None:
        self._texts = (*self._texts, _text(draws), _text(draws))[-INPUTS_MAX:]
        truth, runner = _PlainLoop(self._texts), JobRunner(self, client)
        bad = len(truth.bad)
        unit = draws.choice((1, bad + truth.records.total()))  # a count or a share
        is_slow = draws.random() < SLOW_SHARE
        reuse = None if is_slow else draws.choice((Reuse(RECIPES, STAY_S), None))
        functions = {"map_reader": json_reader, "map": weigh, "partition": by_attempt}
        program = SampleProgram(
            {**functions, "map_init": warm_up, "reduce": tally, "params": is_slow},
            self._texts,
            draws.choice((3, 3, 22)),
            truth=truth.records,
            stages=STAGES,
            options=RunOptions(max_bad_records=bad / unit),  # with no room for one counted twice
            reuse=reuse,
            resumable_s=STAY_S,
        )
        if bad > 1 and not is_slow and draws.random() < 0.4:
            strict = RunOptions(max_bad_records=(bad - 1) / unit)
            await runner.run(f"{job}-strict", replace(program, options=strict, fails=TOO_MANY))
            if runner.taken:
                program = replace(program, reuse=Reuse(resumes=runner.taken[-1], resumed_stages=1))
        if (finished := await runner.run(job, program)) is not None:
            await self._judge(client, finished.view, truth)

    async def _judge(self, client: Client, view: JobView, truth: _PlainLoop) -> None:
        if dict(view.counters) != dict(truth.counters):
            self.wrong("J1 wrong counters", f"{view.name}: {view.counters} for {truth.counters}")
        if (passed := [entry.records_in for entry in view.stages]) != truth.records_in:
            self.wrong("J1 wrong totals", f"{view.name}: {passed} for {truth.records_in}")
        path = f"{API}/jobs/{view.name}/bad-records"
        began = self.now
        try:
            report = await client.call("GET", path, BadRecordList, retry_for_s=READ_S)
        except ClientError as error:
            events = self.arena.recorder.events
            if not (hides_data(events, began) or destroys_data(events)):
                self.wrong("J1 bad records not there", f"{view.name}: {error}")
            return
        listed = [(entry.task, entry.line, entry.text) for entry in report.records]
        if listed != truth.bad or not view.bad_records == report.total == len(listed):
            detail = f"{view.name}: {view.bad_records}, {report.total}, {listed} for {truth.bad}"
            self.wrong("J1 wrong bad records", detail)


def _text(draws: Stream) -> str:
    forms = [LINES[0], *draws.choices(LINES, k=draws.choice((0, 4, 40)))]
    return "\n".join(form % draws.randrange(1, 10**6) for form in forms)
