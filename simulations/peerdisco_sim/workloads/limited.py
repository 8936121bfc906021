"""A workload of maps with concurrency limits, rate limits, call caps and memoization.

Each user calls the mock API in `provider.py` for new items and for items of earlier jobs. Users
have no items in common, but may store their results under the same name. `rules/calls.py` checks
the calls.
"""

import asyncio
from collections.abc import Mapping
from typing import Any

from peerdisco.messages import Block
from peerdisco.spec.calls.call_limits import CallLimits
from peerdisco_common.rest.jobs import JobState, JobView
from peerdisco_sim.rules.calls import Job
from peerdisco_sim.run.client import Client
from peerdisco_sim.run.excuses import destroys_data
from peerdisco_sim.run.schedule import Value
from peerdisco_sim.streams import Stream
from peerdisco_sim.workloads.calls import Item
from peerdisco_sim.workloads.items import ItemJob, ItemsWork
from peerdisco_sim.workloads.provider import Provider, ask, draw_questions

WORK_S = 6.0
"""The approximate maximum duration of all of a job's calls, not counting its slow calls."""
ITEMS_MAX = 120
CAP_CHANCE = 0.4
REMEMBER_CHANCE = 0.75
KILL_CHANCE = 0.2


class LimitedWork(ItemsWork):
    """Runs maps with call limits for several users, and kills some of the maps."""

    provider: Provider

    defaults: Mapping[str, Value] = {**ItemsWork.defaults, "cap_chance": CAP_CHANCE}

    def __init__(self, name: str, params: Mapping[str, Value]) -> None:
        super().__init__(name, params)
        self._asked: dict[Client, list[Item]] = {}
        self._has_lost_results = False

    async def work(self) -> None:
        self.provider = Provider(self.arena.world, self.wrong)
        await super().work()

    async def one(self, client: Client, draws: Stream, name: str) -> None:
        job = _LimitedJob(self, client, draws, self._asked.setdefault(client, []))
        if not await job.submit(name, is_open=False):
            return
        async with asyncio.TaskGroup() as group:
            group.create_task(job.read())
            if draws.random() < KILL_CHANCE:
                await asyncio.sleep(draws.uniform(0.0, WORK_S))
                await job.kill()
        await job.finish()

    def judge(self, job: Job, view: JobView, *, is_capped: bool) -> None:
        """Check the calls of a job that has ended."""
        job.has_lost |= view.state is not JobState.READY and not is_capped
        if any("are lost, so their calls are repeated" in str(entry) for entry in view.warnings):
            self._has_lost_results = destroys_data(self.arena.recorder.events)
        self._check(job, is_capped=is_capped)
        self.marks["calls.capped"] += is_capped
        self.marks["calls.remembered"] += any(entry.remembered for entry in view.calls)
        self.marks["calls.refused"] += any(entry.refused for entry in view.calls)

    def verify(self) -> None:
        """Check all jobs again, now that no call can be in flight any more."""
        for job in self.jobs:
            self._check(self.provider.jobs[job.name], is_capped=False)

    def note_setbacks(self, job: Job) -> None:
        notes = (event.data for event in self.arena.recorder.events if event.kind == "job")
        job.has_lost |= any((note["job"], note["what"]) == (job.name, "setback") for note in notes)

    def _check(self, job: Job, *, is_capped: bool) -> None:
        self.note_setbacks(job)
        self.provider.rules.job_ended(job, is_capped=is_capped)
        if not self._has_lost_results:
            self.marks["calls.repeated"] += self.provider.rules.check_bill(job)


class _LimitedJob(ItemJob):
    """One map job with random call limits.

    `asked` lists the items of the same user's earlier maps.
    """

    _work: LimitedWork

    def __init__(self, work: LimitedWork, client: Client, draws: Stream, asked: list[Item]) -> None:
        super().__init__(work, client, draws)
        concurrency = draws.choice((0, 1, 3, 8, 40))
        rate = draws.choice((0.0, 0.0, 2.0, 10.0, 40.0))
        count = int(min(ITEMS_MAX, WORK_S * min(rate or ITEMS_MAX, 3 * (concurrency or 1))))
        old = draws.sample(asked, min(len(asked), draws.choice((0, count // 2, count))))
        new = draw_questions(draws, work.tokens, draws.randint(1, count), min(concurrency, 3))
        asked += new
        items = self._drawn = old + new
        items += draws.choices(items, k=draws.choice((0, 2, len(items))))
        draws.shuffle(items)
        most = draws.choice((len(new), len(items), draws.randint(1, 2 * len(items))))
        spent = draws.choice((0, 0, 1000))
        is_capped = draws.random() < float(work.params["cap_chance"])
        name = draws.choice(("answers", "answers", "others"))
        self.limits = CallLimits(
            function="ask",
            concurrency=concurrency,
            rate=rate,
            max_calls=(spent + most) * is_capped,
            spent=spent * is_capped,
            remember=name if draws.random() < REMEMBER_CHANCE else "",
            code="ask",
        )

    def _pickle(self, *, is_open: bool) -> list[Block]:
        """Pickle the next part of the items into blocks. The part may be empty."""
        assert self.limits is not None
        assert not is_open
        self._work.provider.jobs[self.name] = Job(self.name, self.limits)
        items = self._drawn[len(self.items) :]
        items = items[: self._draws.choice((len(items), 1 + len(items) // 2))]
        self.items += items
        return self._maker.of_items(ask, [tuple(item) for item in items]) if items else []

    def _explains(self, item: Item, result: Any) -> bool:
        provider = self._work.provider
        job = provider.jobs[self.name]
        if not provider.explains(job, item, result):
            self._work.note_setbacks(job)
        return provider.explains(job, item, result)

    def _judge_end(self, view: JobView) -> None:
        is_capped = view.error is not None and "has reached max_calls" in view.error.message
        self._work.judge(self._work.provider.jobs[self.name], view, is_capped=is_capped)
        if is_capped:
            self.rules.ended(view.state, view.items, view.items_done)
        else:
            super()._judge_end(view)
