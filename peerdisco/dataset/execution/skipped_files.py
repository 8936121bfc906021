"""Makes `max_failed_inputs` skip whole files in a query over `read(..., not_in=table)`.

A job skips single tasks, and a large file has several. A table that received the rows of the other
tasks would count the file as loaded.
"""

import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from functools import partial

from peerdisco.dataset.execution.finished import Result
from peerdisco.dataset.plan.nodes import Node, find_loads, map_sources
from peerdisco.dataset.sources.deliveries import Load, warn_of_skipped
from peerdisco.dataset.sources.filenames import name_in_rows
from peerdisco.dataset.sources.source import Source
from peerdisco.errors import BadQuery
from peerdisco_common.rest.tasks import AttemptState, TaskView

TASKS_PER_PAGE = 1000
_PART = re.compile(r"^part \d+/\d+ of ")
"""Precedes the name of a Parquet file if a task reads only some of its row groups."""


def run_on_whole_files(
    query: Node, run: Callable[[Node], Result], fraction_max: float | None
) -> tuple[Result, list[Load]]:
    """Run a query, and return its result and the files that the result comes from.

    If only a part of a file has failed, the query is repeated without that file.
    """
    while True:  # Each repetition has fewer files.
        loads = _check_fraction(query, fraction_max)
        result = run(query)
        errors, succeeded = _sort_inputs(result) if loads else ({}, set())
        for name in errors.keys() - {key for load in loads for key in load.files}:
            raise BadQuery(
                f"the input {name} has failed, and the loaded rows would lack it for good: "
                f"{errors[name]}. Nothing was written. max_failed_inputs can skip only new files"
            )
        if errors:
            query = map_sources(query, partial(_without_files, errors))
        if succeeded.isdisjoint(errors):
            loads = _check_fraction(query, fraction_max)
            for load in loads if errors else ():
                warn_of_skipped(load.skipped)
            return result, [replace(load, skipped={}) for load in loads]


def _check_fraction(query: Node, fraction_max: float | None) -> list[Load]:
    loads = find_loads(query)
    for load in loads if fraction_max else ():  # Otherwise the job applies the cluster's default.
        load.check_skipped(fraction_max or 0)
    return loads


def _without_files(errors: Mapping[str, str], source: Source) -> Source:
    if not (source.loads and source.is_files):
        return source
    load = source.loads[0].without(errors)
    return replace(source, inputs=load.inputs, loads=(load,), drift=None)


def _sort_inputs(result: Result) -> tuple[dict[str, str], set[str]]:
    """Return the errors of skipped tasks by file, and the files of those stages' other tasks."""
    errors = {}
    succeeded = set()
    for number, stage in enumerate(result.status.stages):
        failed = 0
        for task in _list_tasks(result, number) if stage.skipped else ():
            name = name_in_rows(_PART.sub("", task.input))
            if task.history and all(run.state is not AttemptState.DONE for run in task.history):
                errors[name] = task.history[-1].reason
                failed += 1
            else:
                succeeded.add(name)
        if failed < stage.skipped:
            errors[f"of a task in {result.job.name}"] = "see the job's events"
    return errors, succeeded


def _list_tasks(result: Result, stage: int) -> Iterator[TaskView]:
    first = 0
    while first >= 0:
        page = result.job.cluster.tasks(result.job.name, stage, first=first, limit=TASKS_PER_PAGE)
        yield from page.tasks
        first = page.next
