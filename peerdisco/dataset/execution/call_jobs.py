"""The *call job*: a nested job that runs a task's slow function calls on other worker slots.

It is the open job of an Executor, so the coordinator cuts its batches by measured time, the task
lends it its own slot, and it is purged when its results are read. `remote_calls.py` has its code.
"""

from __future__ import annotations

from concurrent.futures import Future
from functools import partial
from math import ceil

from msgspec.structs import replace

from peerdisco import jobpack
from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import PeerdiscoError
from peerdisco.client.items.dispatcher import Dispatcher
from peerdisco.client.items.item_job import ItemJob
from peerdisco.client.items.snapshots import Snapshots
from peerdisco.client.items.window import Window
from peerdisco.client.resolve import connect
from peerdisco.dataset.execution.remote_calls import Order, Outcome, call_functions, load_functions
from peerdisco.messages import WIRE, Capacity, JobSpec, Resources
from peerdisco.spec.job_names import PREFIX_CHARACTERS_MAX
from peerdisco.spec.resources import memory_limit, resources_of, tasks_at_once
from peerdisco.spec.running_task import TaskFacts

SUFFIX = "-calls"
SENT_S = 3.0
"""The work for each slot that may be in the cluster. It still runs if the task is killed.

With less, the batches are so short that their fixed costs show.
"""


def count_slots(facts: TaskFacts, chains: int) -> int:
    """Return how many function calls the running task may make concurrently.

    The result is 1 if the cluster does not respond.

    The unfinished tasks of its stage share the slots evenly. `max_cores` is also divided among the
    task's `chains` of functions, each of which may have a call job.
    """
    spec, stage = facts.functions.spec, facts.stage_number
    need = resources_of(spec, stage)
    try:
        cluster = connect(None)
        view = cluster.job(facts.jobname).stages[stage]
        room = cluster.status().slots if need == Resources() else _count_room(cluster, need)
    except PeerdiscoError:
        return 1
    tasks = max(1, view.running + view.waiting + view.pending)
    slots = ceil(room / tasks)
    if spec.options.max_cores:
        slots = min(slots, spec.options.max_cores // (tasks * chains))
    return max(1, slots)


def _count_room(cluster: Cluster, need: Resources) -> int:
    nodes = (node for node in cluster.members() if node.state == "alive" and not node.paused)
    capacities = (Capacity(node.slots, node.memory_bytes, node.gpus, node.labels) for node in nodes)
    return sum(tasks_at_once(need, capacity) for capacity in capacities)


class CallJob:
    """A nested job that processes the running task's rows in up to `slots` processes."""

    def __init__(self, facts: TaskFacts, order: Order, slots: int) -> None:
        functions = facts.functions
        cluster = _Inheriting(connect(None), functions.spec, facts.stage_number)
        prefix = facts.jobname.partition("@")[0][: PREFIX_CHARACTERS_MAX - len(SUFFIX)]
        options = {
            "max_cores": slots,
            "backups": False,
            "show_output": True,  # The lines become part of what this task prints.
            "required_files": dict(functions.options.required_files) or None,
            "isolated": functions.options.isolated is True or None,
        }
        arguments = (functions.payload, order)
        new_job = partial(
            ItemJob.for_calls, load_functions, arguments, prefix + SUFFIX, cluster, options
        )
        calls = new_job().calls
        self._dispatcher = _Dispatcher(
            cluster, partial(new_job, calls), lambda: slots, max_workers=slots, has_initializer=True
        )
        self._snapshots = Snapshots(calls, self._dispatcher)

    def submit(self, row: bytes) -> Future[Outcome | None]:
        """Queue a pickled row. Raises BrokenExecutor if the job has failed."""
        future: Future[Outcome | None] = Future()
        self._snapshots.submit(future, call_functions, (row,), {})
        return future

    def finish(self) -> None:
        """Cancel the rows that have not been sent, and wait for the others."""
        self._dispatcher.close(cancel=True)
        self._dispatcher.join()

    def kill(self) -> None:
        """Stop all calls that remain."""
        self._dispatcher.interrupt()


class _Dispatcher(Dispatcher):
    def renew(self) -> None:
        super().renew()
        self._window = Window(SENT_S)


class _Inheriting(Cluster):
    """A cluster client whose jobs inherit the resources and options of one stage of a query."""

    def __init__(self, cluster: Cluster, query: JobSpec, stage: int) -> None:
        super().__init__(cluster.session)
        self._query = query
        self._stage = stage

    def submit(self, pack: bytes) -> str:
        query = self._query
        parsed = jobpack.parse(pack)
        need = resources_of(query, self._stage)
        options = replace(
            parsed.spec.options,
            cpus=need.cpus,
            labels=need.labels,
            memory_bytes=memory_limit(query, self._stage),
            priority=query.options.priority,
            timeout_s=query.options.timeout_s,
            env=query.options.env,
            secrets=query.options.secrets,
        )
        spec = replace(
            parsed.spec,
            options=options,
            owner=query.owner,
            environment=query.environment,
            libraries=query.libraries,
            function=f"the rows of {query.name}",
            wire=WIRE,  # Nodes of earlier releases lack `remote_calls.py`.
        )
        return super().submit(jobpack.replace_spec(pack, parsed, spec))
