"""A workload of statements, which receive granted slots or extra slots, and are sometimes killed.

Python functions stand in for SQL, because nodes only see a job's `StatementSpec` and whether it is
a small query. `checkers/resources.py` and `checkers/ledger.py` judge the nodes' slots. Here each
statement that is not killed must end with the right result, even if its task was displaced.
"""

import asyncio
from collections.abc import Iterator, Mapping
from typing import Any

from msgspec.structs import replace

from peerdisco.client.jobs.planning import plan_job
from peerdisco.client.submitting.stages import Stage
from peerdisco.node.coordination.agent.extra_slots import EXTRA_SLOTS_MAX, OVERDUE_S
from peerdisco.spec.messages.stage_messages import StatementSpec
from peerdisco_sim.run.schedule import Value
from peerdisco_sim.streams import Stream
from peerdisco_sim.workloads.jobs import JobRunner
from peerdisco_sim.workloads.programs import SampleProgram, add_up, count_words, word_count
from peerdisco_sim.workloads.work import Work
from peerdisco_sim.world.processes import computing

DURATIONS_S = (0.2, 0.2, 1.5 * OVERDUE_S, 2.5 * OVERDUE_S)
TIMEOUT_S = 2 * max(DURATIONS_S)
"""Without backups, only the time limit ends a hanging task."""
PAUSE_S = 2.0
KILLED_SHARE = 0.2
SMALL_SHARE = 0.8
RAMP_SHARE = 0.5
"""The fraction of the fault phase in which the clients arrive."""


def take_time(_interface: Any, seconds: float) -> None:
    """Spend the statement's duration. This is the `init` function of its stage."""
    computing().spend(seconds)


def count_all(interface: Any, _state: object, label: int, texts: Iterator[str]) -> None:
    """Count the words of the task's input."""
    for record in add_up((pair for text in texts for pair in count_words(text, None)), None):
        interface.output(label).add(*record)


def draw_statement(draws: Stream) -> SampleProgram:
    """Generate a word count that runs as one task, and can use several slots."""
    counted = word_count(draws, 1)
    plan = plan_job(
        {
            "pipeline": [("group_all", Stage("statement", init=take_time, process=count_all))],
            "params": draws.choice(DURATIONS_S),
        }
    )
    return SampleProgram(
        plan.functions,
        counted.texts,
        truth=counted.truth,
        stages=(replace(plan.stages[0], statement=StatementSpec(draws.choice((1, 2, 8, 8, 8)))),),
        options=replace(plan.options, backups=False, timeout_s=TIMEOUT_S),
        is_small_sql=draws.random() < SMALL_SHARE,
    )


class StatementsWork(Work):
    """Runs more statements at once than the nodes have slots, until the fault phase ends."""

    defaults: Mapping[str, Value] = {"clients_per_node": EXTRA_SLOTS_MAX + 3, "statements_max": 12}

    async def work(self) -> None:
        schedule = self.arena.schedule
        clients = self.number("clients_per_node") * schedule.nodes
        async with asyncio.TaskGroup() as group:
            for user in range(clients):
                group.create_task(self._run_statements(user))
                # The load grows gradually, because only a node with idle slots can grant any.
                await asyncio.sleep(RAMP_SHARE * schedule.duration_s / clients)

    async def _run_statements(self, user: int) -> None:
        draws = self.draws(user)
        runner = JobRunner(self, self.client())
        for number in range(self.number("statements_max")):
            await self.pause(draws, PAUSE_S)
            if self.stopping:
                return
            name = f"statement-{user}-{number}"
            program = draw_statement(draws)
            if draws.random() >= KILLED_SHARE:
                await runner.run(name, program)
            elif accepted := await runner.submit(name, program):
                await self.pause(draws, OVERDUE_S)
                await runner.end(accepted, purge=False)
