"""Supports Disco workers that override methods which run on the nodes, such as `run`.

Such a job runs as a pipeline whose stages call these methods.
"""

from collections.abc import Iterable, Mapping
from functools import partial
from typing import Any

from peerdisco.client.submitting.stages import Stage
from peerdisco.disco import JOBPACK_VERSION1
from peerdisco.disco.task import DiscoTask
from peerdisco.disco.util import iterify
from peerdisco.disco.worker import Worker
from peerdisco.disco.worker.classic import worker as classic
from peerdisco.disco.worker.outputs import Output
from peerdisco.disco.worker.pipeline import worker as pipeline
from peerdisco.spec.job_options import CLASSIC_OPTIONS
from peerdisco_common.urls import split_token

NODE_METHODS = ("start", "run", "end", "map", "reduce", "input", "output", "get_inputs")
DEFAULT_WORKER = classic.Worker()
"""An unmodified worker, which holds the defaults of all parameters."""


class WorkerTask(DiscoTask):
    """The running task, with its input records."""

    def __init__(self, interface: Any, records: Iterable[Any]) -> None:
        self._interface = interface
        self.records = records

    def output(self, label: int | None = None) -> Output:
        return Output(self._interface.output(label or 0))


def own_items(worker: Worker) -> dict[str, Any]:
    """Return the worker's parameters that differ from Disco's defaults."""
    return {
        name: value
        for name, value in worker.items()
        if name not in DEFAULT_WORKER or value is not DEFAULT_WORKER[name]
    }


def overridden(worker: Worker) -> list[str]:
    """Return the names of the node-side methods, such as `run`, that a worker overrides."""
    usual = classic.Worker if worker.jobpack_version == JOBPACK_VERSION1 else pipeline.Worker
    return [
        name
        for name in NODE_METHODS
        if getattr(type(worker), name, None) is not getattr(usual, name, None)
    ]


def as_pipeline(
    arguments: Mapping[str, Any], worker: Worker, job: Any, jobargs: Mapping[str, Any]
) -> dict[str, Any]:
    """Return the arguments of a pipeline job whose tasks call `worker.start`."""
    jobdict = worker.jobdict(job, **jobargs)
    reducing = "group_all" if jobdict["nr_reduces"] == 1 else "group_label"
    sent = {
        name: _without_tokens(value) if name == "input" else value
        for name, value in jobargs.items()
    }
    run = partial(_run, worker, job, sent)

    def stage(name: str) -> Stage:
        reader = arguments[f"{name}_reader"]
        streams = iterify(arguments[f"{name}_input_stream"])
        return Stage(
            name,
            init=_init,
            process=partial(_process, run),
            done=partial(_done, run),
            input_chain=(*streams, *([reader] if reader else [])),
            output_chain=arguments[f"{name}_output_stream"],
            combine=True,
            sort=name == "reduce" and bool(arguments["sort"]),
        )

    stages = {"map": "split", "reduce": reducing}
    return {
        **arguments,
        **dict.fromkeys(CLASSIC_OPTIONS),
        "pipeline": [(stages[name], stage(name)) for name in stages if jobdict[f"{name}?"]],
    }


def _without_tokens(inputs: Any) -> Any:
    """Remove tag tokens from input URLs, because every user can read a job's pack."""
    if type(inputs) in (list, tuple):
        return type(inputs)(map(_without_tokens, inputs))
    return split_token(inputs)[0] if isinstance(inputs, str) else inputs


def _init(_interface: Any, _params: Any) -> list[int]:
    """Create a task's state: the list of labels that have been processed."""
    return []


def _process(run: Any, interface: Any, state: list[int], label: int, records: Any) -> None:
    state.append(label)
    run(interface, records)


def _done(run: Any, interface: Any, state: list[int]) -> None:
    """Run the worker once if the task had no input at all."""
    if not state:
        run(interface, iter(()))


def _run(
    worker: Worker, job: Any, jobargs: dict[str, Any], interface: Any, records: Iterable[Any]
) -> None:
    task = WorkerTask(interface, records)
    vars(worker)["task"] = task
    job.worker = worker
    worker.start(task, job, **jobargs)
