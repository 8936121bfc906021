"""`Job.debug`: one task of a job again, in this process and on the input that it had."""

from __future__ import annotations

from typing import Any

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadJob, NotFound
from peerdisco.client.jobs.inline import InlineCluster
from peerdisco.client.results import ResultUrls
from peerdisco.client.submitting.packing import planned
from peerdisco.jobpack import Pack, parse, payload
from peerdisco.worker.loading import PlainLoader


def run_again(
    cluster: Cluster, job: str, task: str, arguments: dict[str, Any] | None, *, trusted: bool
) -> ResultUrls:
    """Run a task with the functions in `arguments`, or else with those that the cluster has."""
    view = cluster.job(job)
    if not task and view.error is not None and view.error.stage:
        task = f"{view.error.stage}:{view.error.task}"
    stage, _, number = task.rpartition(":")
    names = [one.name for one in view.stages]
    if stage not in names or not number.isdecimal():
        fault = f"has no task {task!r}" if task else "has no failed task"
        first = names[0] if names else "map"
        raise BadJob(f"job {job} {fault}: name one, as in debug('{first}:0')")
    if arguments is None and not trusted:
        raise BadJob(
            f"this program has not submitted {job}: pass trusted=True to load and run the "
            "functions that the cluster has of it"
        )
    try:
        data = cluster.job_pack(job)
    except NotFound as error:
        raise BadJob(
            f"cannot read the functions of {job}, perhaps from a node of an older version: {error}"
        ) from error
    pack = parse(data)
    functions = _loaded(data, pack) if arguments is None else planned(arguments).functions
    return InlineCluster(cluster).run_one(pack.spec, functions, names.index(stage), int(number))


def _loaded(data: bytes, pack: Pack) -> dict[str, Any]:
    """The functions in a job pack, which the caller trusts."""
    pickled, loader = payload(data, pack), PlainLoader()
    functions: dict[str, Any] = loader.load(pickled.functions, pickled.modules)
    return functions | {"params": loader.load(pickled.params, pickled.modules)}
