"""Supports Disco jobs without a map or a reduce, whose results are simply their inputs.

Every peerdisco job needs a stage, so such a job runs one task that lists the inputs without reading
them. Any client can then find the results from the job's name.
"""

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
    """Return True if a job's arguments include no map, reduce or pipeline."""
    return arguments["map"] is None and arguments["reduce"] is None and not arguments["pipeline"]


def build_listing_job(cluster: Cluster, arguments: Mapping[str, Any]) -> dict[str, Any]:
    """Return the arguments of a job that only lists its input URLs. Raises BadInput."""
    sources = find_inputs(cluster, arguments["input"], arguments["schemes"] or ())
    entries = [
        [source.absolute().as_uri()] if isinstance(source, Path) else source for source in sources
    ]
    urls = [list(entry) for entry in expand(cluster, entries, token=default_token(write=False))]
    unused = (*CLASSIC_OPTIONS, "save", "save_results", "max_failed_inputs")
    return {
        **arguments,
        **dict.fromkeys(unused),
        "input": [],
        "params": urls,
        "pipeline": [("group_all", Stage(STAGE, init=_write, process=_nothing))],
    }


def read_listed_inputs(cluster: Cluster, job: JobView) -> ResultUrls | None:
    """Return the inputs of a finished job that has no map or reduce, as its results.

    Returns None for any other job.
    """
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
    """Do nothing. This is the `process` function of a stage that reads no input."""
