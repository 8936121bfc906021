"""A job with neither a map nor a reduce, whose results are its inputs.

Every job here has a stage, so this one gets a task that lists the inputs without reading them.
Any client can then find the results from the job's name.
"""

from __future__ import annotations

from collections.abc import Mapping
from copy import copy
from pathlib import Path
from typing import Any

from peerdisco.client.cluster import Cluster
from peerdisco.client.jobs.inputs import find_inputs
from peerdisco.client.results import ResultUrls, result_iterator
from peerdisco.client.submitting.stages import Stage
from peerdisco.client.tagging.tagnames import default_token
from peerdisco.client.tagging.walking import expand
from peerdisco.spec.job_options import CLASSIC_OPTIONS
from peerdisco_common.rest.jobs import JobView

STAGE = "inputs-as-results"


def is_stageless(arguments: Mapping[str, Any]) -> bool:
    """Whether a job has nothing to run."""
    return arguments["map"] is None and arguments["reduce"] is None and not arguments["pipeline"]


def listing(cluster: Cluster, arguments: Mapping[str, Any]) -> dict[str, Any]:
    """The arguments of the job that lists the inputs. Raises BadInput."""
    found = find_inputs(cluster, arguments["input"], arguments["schemes"] or ())
    entries = [[one.absolute().as_uri()] if isinstance(one, Path) else one for one in found]
    urls = [list(entry) for entry in expand(cluster, entries, token=default_token(write=False))]
    unused = (*CLASSIC_OPTIONS, "save", "save_results", "max_failed_inputs")
    return {
        **arguments,
        **dict.fromkeys(unused),
        "input": [],
        "params": urls,
        "pipeline": [("group_all", Stage(STAGE, init=_write, process=_nothing))],
    }


def listed(cluster: Cluster, job: JobView) -> ResultUrls | None:
    """Read the inputs that a finished job without stages has listed; None for any other job."""
    if [stage.name for stage in job.stages] != [STAGE]:
        return None
    records = result_iterator(ResultUrls(job.results, cluster))
    return ResultUrls([urls for _, urls in records], cluster)


def with_process(pipeline: Any) -> Any:
    """Give an empty `process` to each stage of a pipeline that has none, as Disco allows."""
    if not isinstance(pipeline, list | tuple):
        return pipeline
    completed = [(grouping, copy(stage), *more) for grouping, stage, *more in pipeline]
    for _, stage, *_ in completed:
        if isinstance(stage, Stage) and stage.process is None:
            stage.process = _nothing
    return completed


def _write(interface: Any, inputs: list[list[str]]) -> None:
    for number, urls in enumerate(inputs):
        interface.output(0).add(number, urls)


def _nothing(*_: Any) -> None:
    """A `process` that reads nothing."""
