"""Starts an ordinary daemon that reports each finished task to the simulation's supervisor.

The task's function has run by then, but the coordinator does not know it yet. That is the worst
time to lose a node, and polling would miss it in a small job.
"""

import asyncio
from typing import Any

from peerdisco.cli import main
from peerdisco.client.simulating import Event, report
from peerdisco.node.runner.runner import Runner
from peerdisco.spec.messages.task_messages import Assignment, Finished, Outcome
from peerdisco.worker.process.children import die_with_parent

_run_task = Runner.run


async def _run_and_report(
    runner: Runner, assignment: Assignment, *arguments: Any, **keywords: Any
) -> Outcome:
    outcome = await _run_task(runner, assignment, *arguments, **keywords)
    if isinstance(outcome, Finished):
        # Losing an empty task reveals little, so such tasks count as a stage of their own.
        stage = f"{assignment.stage}{'' if outcome.records_in else ' (empty)'}"
        await asyncio.to_thread(report, Event("task", stage, assignment.job))
    return outcome


if __name__ == "__main__":
    die_with_parent()
    Runner.run = _run_and_report  # type: ignore[method-assign,assignment]  # only in this process
    main()
