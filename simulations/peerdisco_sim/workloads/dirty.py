"""Jobs over dirty data, whose counters and bad records must be those of a plain loop (J1).

Attempts fail halfway and partition differently, so that tasks of both stages run again even with
few faults. Jobs share a cache, and one that has exceeded its limit is resumed with a higher one.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any

from peerdisco.functions import Task, json_reader
from peerdisco.functions.counters import increment_counter
from peerdisco.messages import Grouping, Recipe, Reuse, RunOptions, StageSpec
from peerdisco.spec.bad_records import TOO_MANY
from peerdisco_common.rest.bad_records import BadRecordList
from peerdisco_common.rest.jobs import JobView
from peerdisco_sim.run.client import Client, ClientError
from peerdisco_sim.run.excuses import destroys_data, hides_data
from peerdisco_sim.run.schedule import Value
from peerdisco_sim.streams import Stream
from peerdisco_sim.workloads.batch import BatchWork
from peerdisco_sim.workloads.jobs import READ_S, JobRunner
from peerdisco_sim.workloads.programs import SampleProgram
from peerdisco_sim.workloads.work import API

LINES = (*['{"n": %d, "size": 2}'] * 6, '{"n": %d}', '{"n": %d, "si')
"""Good lines, one for which the map raises, and one that does not parse."""
STAGES = (StageSpec("map", Grouping.SPLIT), StageSpec("reduce", Grouping.GROUP_LABEL))
RECIPES = tuple(Recipe(f"dirty {one.name}".encode().hex(), ()) for one in STAGES)
STAY_S = 3600.0
INPUTS_MAX = 6
FAILING_ATTEMPTS = (2, 5)


def _attempt() -> int:
    assert Task.unasked is not None
    return Task.unasked.attempt  # unnoticed by the cache


def weigh(row: Mapping[str, int], params: object) -> Iterator[tuple[int, int]]:
    """Map: yields and counts before it may fail."""
    del params
    increment_counter("parsed")
    yield row["n"], 1
    if _attempt() in FAILING_ATTEMPTS and row["n"] % 5 == 0:
        raise ConnectionError("the scales do not respond")
    increment_counter(f"size of kind {row['n'] % 3}", row["size"])


def by_attempt(key: int, partitions: int, params: object) -> int:
    """Partition: a map that runs again may outdate the reduces."""
    del params
    return (key + _attempt() % 2) % partitions


def tally(pairs: Iterator[tuple[int, int]], params: object) -> Iterator[tuple[int, int]]:
    """Reduce: counts what it passes on."""
    del params
    for pair in pairs:
        increment_counter("sum", pair[0])
        yield pair


class _PlainLoop:
    """What one process makes of the texts; `bad` has the input, line and text of each."""

    def __init__(self, texts: Sequence[str]) -> None:
        self.records: Counter[Any] = Counter()
        self.counters: Counter[str] = Counter()
        self.bad: list[tuple[int, int, str]] = []
        for task, text in enumerate(texts):
            for number, line in enumerate(text.splitlines(), 1):
                try:
                    row = json.loads(line)
                    self.counters["parsed"] += 1
                    self.counters[f"size of kind {row['n'] % 3}"] += row["size"]
                except ValueError:
                    self.bad.append((task, number, line))
                except KeyError:
                    self.bad.append((task, number, repr(row)))
                else:
                    self.counters["sum"] += row["n"]
                    self.records[row["n"], 1] += 1


class DirtyWork(BatchWork):
    """Each job has two inputs more than the last, and loses the oldest."""

    def __init__(self, params: Mapping[str, Value]) -> None:
        super().__init__("dirty", params)
        self._texts: tuple[str, ...] = ()

    async def one(self, client: Client, draws: Stream, job: str) -> None:
        self._texts = (*self._texts, _text(draws), _text(draws))[-INPUTS_MAX:]
        truth, runner = _PlainLoop(self._texts), JobRunner(self, client)
        bad = len(truth.bad)
        unit = draws.choice((1, bad + truth.records.total()))  # a count or a share
        reuse = draws.choice((Reuse(RECIPES, STAY_S), None))
        program = SampleProgram(
            {"map_reader": json_reader, "map": weigh, "partition": by_attempt, "reduce": tally},
            self._texts,
            draws.choice((3, 3, 22)),
            truth=truth.records,
            stages=STAGES,
            options=RunOptions(max_bad_records=bad / unit),  # with no room for one counted twice
            reuse=reuse,
            resumable_s=STAY_S,
        )
        if bad > 1 and draws.random() < 0.4:
            strict = RunOptions(max_bad_records=(bad - 1) / unit)
            await runner.run(f"{job}-strict", replace(program, options=strict, fails=TOO_MANY))
            if runner.taken:
                program = replace(program, reuse=Reuse(resumes=runner.taken[-1], resumed_stages=1))
        if (finished := await runner.run(job, program)) is not None:
            await self._judge(client, finished.view, truth)

    async def _judge(self, client: Client, view: JobView, truth: _PlainLoop) -> None:
        if dict(view.counters) != dict(truth.counters):
            self.wrong("J1 wrong counters", f"{view.name}: {view.counters} for {truth.counters}")
        path = f"{API}/jobs/{view.name}/bad-records"
        began = self.now
        try:
            found = await client.call("GET", path, BadRecordList, retry_for_s=READ_S)
        except ClientError as error:
            events = self.arena.recorder.events
            if not (hides_data(events, began) or destroys_data(events)):
                self.wrong("J1 bad records not there", f"{view.name}: {error}")
            return
        listed = [(one.task, one.line, one.text) for one in found.records]
        if listed != truth.bad or not view.bad_records == found.total == len(listed):
            detail = f"{view.name}: {view.bad_records}, {found.total}, {listed} for {truth.bad}"
            self.wrong("J1 wrong bad records", detail)


def _text(draws: Stream) -> str:
    forms = [LINES[0], *draws.choices(LINES, k=draws.choice((0, 4, 40)))]
    return "\n".join(form % draws.randrange(1, 10**6) for form in forms)
