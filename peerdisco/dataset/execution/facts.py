"""Gathers the facts from which `ways.py` chooses how a query runs.

Each fact is gathered when it is first read, and then kept. A query therefore pays only for the
plans that are considered, and asks the cluster only once.
"""

import math
import sys
from collections.abc import Mapping
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any, NamedTuple

from peerdisco.client.cluster import Cluster
from peerdisco.client.local_jobs import LOCAL_JOBS
from peerdisco.client.resolve import Peer, would_start_node
from peerdisco.client.steps.current import current_run, read_recorded
from peerdisco.dataset.execution.planning import Choices, Draft, derive_choices
from peerdisco.dataset.plan.binding import build_node
from peerdisco.dataset.plan.nodes import Node, walk
from peerdisco.dataset.plan.partitions import Partition
from peerdisco.dataset.plan.python_steps import Function, Limit, Read, Settle, Tabulate
from peerdisco.dataset.plan.reshaping import Drop, Rename
from peerdisco.dataset.plan.sql_steps import BY_PLACE, Arrange, Project
from peerdisco.host.hardware.allowance import allowed_cores
from peerdisco.host.hardware.file_view import own_file_view
from peerdisco.messages import JobSpec
from peerdisco.spec.table_changes import APPEND
from peerdisco_common.urls import FILE_VERSION

NEUTRAL_OPTIONS = {"partitions": "auto", "single_task": True}
"""Any other option or value, apart from `owner`, asks for something that only a node provides."""
_ROW_BY_ROW = (Read, Tabulate, Settle, Project, Rename, Drop, Arrange, Limit)


class Room(NamedTuple):
    """What a cluster offers to a query. A run records this, so only append fields.

    Attributes:
        slots: The average number of slots of a node.
        memory_bytes: The cluster's default memory limit of a task, or 0.
        skips_inputs, has_timeout: Whether `max_failed_inputs` and `timeout` have defaults.
        shares_files: Whether the cluster is one node, which probably sees this process's files.
    """

    nodes: int = 1
    slots: int = 1
    memory_bytes: int = 0
    is_linux: bool = sys.platform == "linux"
    skips_inputs: bool = False
    has_timeout: bool = False
    shares_files: bool = False


@dataclass(frozen=True)
class QueryFacts:
    """What is known about one action.

    Attributes:
        query: The query, with a fixed list of files.
        options: The job options that the user has passed.
        resumed: The job that the action resumes.
        output: The job's output options, if the rows are written to a target.
        is_reused: Whether the user will run further queries on the result.
        is_shown: Whether the action only prints its rows, so that the user never sees its job.
        is_fetched: Whether the action returns a table, and no job that the user has named.
    """

    query: Node
    peer: Peer
    cluster: Cluster
    options: Mapping[str, Any]
    resumed: JobSpec | None
    output: Mapping[str, Any]
    is_reused: bool
    is_shown: bool = False
    is_fetched: bool = False

    @property
    def is_inline(self) -> bool:
        return "runner" in self.options

    @property
    def target(self) -> str:
        return str(self.output.get("output", ""))

    @property
    def is_written(self) -> bool:
        """Whether the job writes a tag or a folder, and so continues without the client."""
        return "output" in self.output

    @property
    def is_stored(self) -> bool:
        """Whether later jobs read the result, whose parts decide their parallelism."""
        return self.is_reused or self.is_written

    @property
    def may_merge_parts(self) -> bool:
        """Whether the action is an append whose number of tasks the user has not chosen."""
        if not self.is_written or getattr(self.output.get("output_change"), "mode", "") != APPEND:
            return False
        return not any(node.source.has_chosen_tasks for node in walk(self.query) if node.source)

    @property
    def has_timeout(self) -> bool:
        timeout = self.options.get("timeout")
        return self.room.has_timeout if timeout is None else timeout != math.inf

    @property
    def resumes_statement(self) -> bool:
        return self.resumed is not None and self.resumed.stages[0].statement is not None

    @property
    def needs_copies(self) -> bool:
        """Whether the options need copies of local files, even if the node could read them."""
        # The cache recognizes a copy by its contents. With `max_failed_inputs`, the job would skip
        # the rest of a file that changes.
        if self.is_inline or self.options.get("cache") or self.options.get("max_failed_inputs"):
            return True
        inputs = self.resumed.inputs if self.resumed else ()
        return bool(inputs) and not any(FILE_VERSION in url for urls in inputs for url in urls)

    @property
    def is_repeatable(self) -> bool:
        """Whether this program waits for the job, and may replace it with another one."""
        return not (self.output or current_run())

    @cached_property
    def calls_function(self) -> bool:
        return any(isinstance(node.step, Function) for node in walk(self.query))

    @cached_property
    def lacks_cluster(self) -> bool:
        """Whether a request would start the embedded node."""
        return not self.is_inline and would_start_node(self.peer)

    @property
    def need_of_action(self) -> str:
        """Why the action cannot run in this process, whatever its query is, or ""."""
        if self.is_stored:
            return "its result is stored"
        for name, value in self.options.items():
            if name != "owner" and (name, value) not in NEUTRAL_OPTIONS.items():
                return f"the option {name} needs a node"
        return "this process has run too many queries" if LOCAL_JOBS.is_full else ""

    @cached_property
    def need_for_node(self) -> str:
        return self.need_of_action or ("" if self.lacks_cluster else "there is a cluster")

    @property
    def is_preview(self) -> bool:
        """Whether the action prints the first rows of a source, and needs no other rows."""
        if not self.is_shown or self.need_of_action or not self.is_repeatable:
            return False
        steps = [node.step for node in walk(self.query)]
        is_sampled = any(isinstance(step, Read) and step.draws for step in steps)
        return not is_sampled and all(isinstance(step, _ROW_BY_ROW) for step in steps)

    @property
    def needs_no_job(self) -> bool:
        """Whether only the rows matter, so that nobody would miss the job on the cluster."""
        return self.is_fetched and self.is_repeatable and not self.need_of_action

    @property
    def is_in_memory(self) -> bool:
        return all(node.source.is_in_memory for node in walk(self.query) if node.source)

    @cached_property
    def choices(self) -> Choices:
        choices = derive_choices(self.options, None if self.resumes_statement else self.resumed)
        # Cached tasks must fit every action. The resumed job may have left the cast to its client.
        is_wanted = self.resumed is not None or (self.is_fetched and not self.options.get("cache"))
        return replace(choices, may_cast_in_client=is_wanted and not self.is_written)

    @cached_property
    def room(self) -> Room:
        if self.is_inline:
            return Room()
        if self.lacks_cluster:  # Asking would start the node, which may not be needed.
            return Room(slots=allowed_cores(), shares_files=True)
        return read_recorded("ask what the cluster offers to a query", (), self._ask_cluster)

    def _ask_cluster(self) -> Room:
        status = self.cluster.status()
        nodes = max(1, status.alive)
        return Room(
            nodes,
            slots=max(1, status.slots // nodes),
            memory_bytes=status.facts.task_memory_bytes,
            is_linux=all(platform.startswith("linux") for platform in status.facts.platforms),
            skips_inputs=bool(status.facts.max_failed_inputs),
            has_timeout=bool(status.facts.task_timeout_s),
            shares_files=status.alive == 1 and "" != status.facts.file_view == own_file_view(),
        )

    @cached_property
    def stages(self) -> Draft:
        return Draft(self.query, self.cluster, self.choices, is_stored=self.is_stored)

    @cached_property
    def append(self) -> Draft:
        """The plan of a small append, which keeps the order of the rows in each partition."""
        step = self.query.step
        if not (self.may_merge_parts and isinstance(step, Partition)):
            return self.stages
        ordered = build_node(replace(step, order=[*step.order, BY_PLACE]), *self.query.inputs)
        return Draft(ordered, self.cluster, self.choices)
