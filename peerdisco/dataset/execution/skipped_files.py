"""Makes `max_failed_inputs` skip whole files in a query over `read(..., not_in=table)`.

A job skips single tasks, and a large file has several. A table that received the rows of the other
tasks would count the file as loaded. A file that changes while it is read is bad too.
"""

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial

from peerdisco.client.jobs.receipts import has_failed, list_tasks
from peerdisco.client.steps.current import Steps, read_recorded
from peerdisco.dataset.execution.finished import Result
from peerdisco.dataset.plan.nodes import Node, find_loads, map_sources
from peerdisco.dataset.sources.deliveries import Load, warn_of_skipped
from peerdisco.dataset.sources.filenames import name_in_rows
from peerdisco.dataset.sources.source import Source
from peerdisco.errors import BadQuery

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
        if not loads:
            return result, []
        errors, succeeded = _sort_inputs(result)
        for name in errors.keys() - _list_keys(loads):
            raise BadQuery(
                f"the input {name} has failed, and the loaded rows would lack it for good: "
                f"{errors[name]}. Nothing was written. max_failed_inputs can skip only new files"
            )
        changes = read_recorded("check the loaded files", (), partial(_find_changes, loads))
        errors |= changes
        if errors:
            query = map_sources(query, partial(_without_files, errors))
        kept = _check_fraction(query, fraction_max)
        left_out = _list_keys(loads) - _list_keys(kept)
        is_whole = not changes and succeeded.isdisjoint(errors) and left_out <= errors.keys()
        skipped = {name for load in kept for name in load.skipped} if is_whole else ()
        records = result.status.bad_records if is_whole else 0
        Steps.current.work.note_skipped(result.job.name, records, skipped)
        if is_whole:
            for load in kept if errors else ():
                warn_of_skipped(load.skipped)
            return result, [replace(load, is_stored=True) for load in kept]


def _list_keys(loads: Sequence[Load]) -> set[str]:
    return {key for load in loads for key in load.files}


def _find_changes(loads: Sequence[Load]) -> dict[str, str]:
    unstored = (load for load in loads if not load.is_stored)
    return dict(error for load in unstored for error in load.find_changes().items())


def _check_fraction(query: Node, fraction_max: float | None) -> list[Load]:
    loads = find_loads(query)
    # Without a fraction, the job applies the cluster's default.
    for load in (load for load in loads if fraction_max and not load.is_stored):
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
        for task in (
            list_tasks(result.job.cluster, result.job.name, number) if stage.skipped else ()
        ):
            name = name_in_rows(_PART.sub("", task.input))
            if has_failed(task):
                errors[name] = task.history[-1].reason
                failed += 1
            else:
                succeeded.add(name)
        if failed < stage.skipped:
            errors[f"of a task in {result.job.name}"] = "see the job's events"
    return errors, succeeded
