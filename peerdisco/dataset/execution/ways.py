"""The table of the ways in which a query can run, and the choice among them.

Pure: this module only reads the facts that `facts.py` gathers. A choice rests on estimates, so it
changes no row of a result. `explain()` prints the rules' reasons, and the reference prints the
table, with the docstring of each rule. Decision 0055 has the reasons for the limits.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, NamedTuple

from peerdisco.dataset.plan.nodes import walk
from peerdisco.dataset.plan.partitions import Partition
from peerdisco.dataset.plan.repartitioning import Repartition
from peerdisco.dataset.plan.row_growth import find_multiplying_step
from peerdisco.dataset.plan.shortcuts import as_single_task
from peerdisco.dataset.plan.stages import PhysicalPlan
from peerdisco.dataset.plan.statement_steps import Obstacle, check_steps
from peerdisco.spec.messages.stage_messages import Grouping
from peerdisco_common.units import format_size

if TYPE_CHECKING:
    from peerdisco.dataset.execution.facts import QueryFacts
    from peerdisco.dataset.execution.planning import Draft

MIB = 1 << 20


class Case(NamedTuple):
    """What a rule judges: a way to run a query, and the plan that would run in this way."""

    facts: QueryFacts
    draft: Draft
    way: Way


@dataclass(eq=False)
class Way:
    """A row of the table.

    Attributes:
        name: Completes "The query runs as", or names a benefit that its plan may have.
        rules: Each returns a clause that follows "because" if it rules out this way, or else "".
            Cheap rules come first, because a fact is gathered only when a rule reads it.
        column_bytes_max: The limit on the decoded Parquet columns that the query reads.
        other_bytes_max: The limit on the inputs in all other formats.
        files_max: The most files of one source. With None, a sample of the files is measured.
        joined_rows_max: A join with a smaller estimated result does not count as multiplying.
    """

    name: str
    rules: tuple[Callable[[Case], str], ...] = ()
    column_bytes_max: int = 0
    other_bytes_max: int = 0
    files_max: int | None = None
    joined_rows_max: int = 10_000_000


def _needs_node(case: Case) -> str:
    """There is a cluster, the result is stored, or it has options beyond `name` and `owner`."""
    return case.facts.need_for_node


def _is_no_append(case: Case) -> str:
    """It is not an append, or `from_items` has the option `tasks`."""
    sources = (node.source for node in walk(case.facts.query) if node.source)
    is_free = case.facts.is_append and not any(source.has_chosen_tasks for source in sources)
    return "" if is_free else "it is not an append whose parts may be merged"


def _is_partitioned_append(case: Case) -> str:
    """It is a small append to a partitioned table."""
    # Neither DuckDB's sort nor the tie-breaker of a statement keeps the order of the rows.
    is_partitioned = isinstance(case.facts.query.step, Partition)
    is_small = is_partitioned and not _find_obstacle(case.facts, SMALL_APPEND, case.facts.append)
    return "it is a small append" if is_small else ""


def _asks_for_tasks(case: Case) -> str:
    """It has `single_task=False`, `cache`, `partitions`, `split_size` or `max_failed_inputs`.

    A fractional `max_bad_records` counts too.
    """
    option = case.facts.choices.task_option
    return option and f"the option {option} asks for the usual tasks"


def _cluster_skips_inputs(case: Case) -> str:
    """The cluster has a default for `max_failed_inputs`."""
    return "the cluster sets max_failed_inputs" if case.facts.room.skips_inputs else ""


def _has_timeout(case: Case) -> str:
    """It has a `timeout`, or the cluster has a default for it."""
    timeout = case.facts.options.get("timeout")
    if timeout is None:
        return "the cluster sets a timeout for each task" if case.facts.room.has_timeout else ""
    return "" if timeout == math.inf else "its timeout applies to each task"


def _is_not_linux(case: Case) -> str:
    """A node does not run Linux."""
    return "" if case.facts.room.is_linux else "DuckDB scans files directly only on Linux"


def _resumes_other_plan(case: Case) -> str:
    """It resumes a job with another kind of plan."""
    resumed = case.facts.resumed
    if resumed is None:
        return ""
    was_statement = case.facts.resumes_statement
    was_one_task = resumed.stages[0].grouping is Grouping.GROUP_ALL
    fits = {
        STATEMENT: was_statement,
        SMALL_APPEND: was_one_task and resumed.is_small and not was_statement,
        SINGLE_TASK: was_one_task,
    }
    return "" if fits[case.way] else "the job that it resumes was not"


def _calls_function(case: Case) -> str:
    """It calls a Python function."""
    return "it calls a Python function" if case.facts.calls_function else ""


def _has_unlisted_part(case: Case) -> str:
    """A source or a step does not [qualify for a statement](#which-queries-qualify)."""
    check_steps(case.facts.query)
    has_parquet = any(node.is_plain_parquet for node in walk(case.facts.query))
    return "" if has_parquet else "it reads no Parquet files with their stored types"


def _multiplies_rows(case: Case) -> str:
    """It [may multiply its rows](#queries-that-multiply-their-rows)."""
    step = find_multiplying_step(case.draft.optimized, case.way.joined_rows_max)
    return f"the step '{step}' may multiply its rows" if step else ""


def _repartitions(case: Case) -> str:
    """It calls `repartition`, or the planner has spread a growing join."""
    steps = (node.step for node in walk(case.draft.optimized))
    step = next((step for step in steps if isinstance(step, Repartition)), None)
    return f"it has the step '{step}'" if step else ""


def _stops_early(case: Case) -> str:
    """`limit` or `take` can stop reading a source early."""
    return "a limit may stop reading early" if case.draft.limited_reads else ""


def _stores_part_per_input(case: Case) -> str:
    """`persist` or `write` stores one part for each input."""
    return "it stores one part for each input" if case.draft.stores_part_per_input else ""


def _infers_by_file(case: Case) -> str:
    """Several steps read a source whose types are inferred file by file."""
    is_combinable = case.draft.can_combine_files
    return "" if is_combinable else "the types of a source are inferred file by file"


def _reads_remote_data(case: Case) -> str:
    """It reads anything but items and local files."""
    return "" if case.draft.is_local else "it reads data that is not on this machine"


def _is_too_large(case: Case) -> str:
    """Its inputs exceed the limits above, or their size is unknown."""
    way = case.way
    load = 0.0
    for name, has_columns, size in case.draft.measure(way.files_max):
        if size == math.inf and way.files_max:
            return f"{name} has an unknown size, or more than {way.files_max:,} files"
        limit = way.column_bytes_max if has_columns else way.other_bytes_max
        load += size / limit
        if load >= 1:
            return f"it may read more than {format_size(limit)}{' of columns' * has_columns}"
    return ""


def _exceeds_threads(case: Case) -> str:
    """Its columns or its result exceed the [sizes for a statement](#sizes)."""
    return case.facts.statement.find_excess()


_ONE_TASK = (_asks_for_tasks, _resumes_other_plan, _calls_function)
_ALL_FILES = (_multiplies_rows, _repartitions, _stops_early, _infers_by_file)

STATEMENT = Way(
    "one statement",
    (
        *(*_ONE_TASK, _has_unlisted_part, _is_partitioned_append),
        *(_has_timeout, _cluster_skips_inputs, _is_not_linux),
        *(_multiplies_rows, _stops_early, _stores_part_per_input, _exceeds_threads),
    ),
    column_bytes_max=1024 * MIB,  # This limit applies to each thread.
    other_bytes_max=32 * MIB,
    files_max=1000,
)
SMALL_APPEND = Way(
    "a small append",
    (_is_no_append, *_ONE_TASK, *_ALL_FILES, _is_too_large, _cluster_skips_inputs),
    column_bytes_max=4 * MIB,
    other_bytes_max=4 * MIB,
    files_max=256,
    joined_rows_max=0,
)
SINGLE_TASK = Way(
    "a single task",
    (*_ONE_TASK, *_ALL_FILES, _stores_part_per_input, _is_too_large, _cluster_skips_inputs),
    column_bytes_max=128 * MIB,
    other_bytes_max=4 * MIB,
    files_max=32,
)
STAGES = Way("stages")
WHOLE_FILES = Way("stages that read whole text files")
PLANS = (STATEMENT, SMALL_APPEND, SINGLE_TASK, STAGES, WHOLE_FILES)
"""The kinds of plans, in the order of preference."""

IN_PROCESS = Way(
    "in this process",
    (
        *(_needs_node, _calls_function, _multiplies_rows, _repartitions),
        *(_reads_remote_data, _is_too_large),
    ),
    column_bytes_max=512 * MIB,
    other_bytes_max=16 * MIB,
    files_max=32,
)
EXTRA_SLOT = Way(
    "in an extra slot",
    (_calls_function, _multiplies_rows, _is_too_large),
    column_bytes_max=128 * MIB,
    other_bytes_max=128 * MIB,
)
PLACES = (IN_PROCESS, EXTRA_SLOT)
"""Where any kind of plan may run, apart from the ordinary slots of a node."""


class Choice(NamedTuple):
    """The best kind of plan for a query, and why each better plan or place is ruled out."""

    way: Way
    plan: PhysicalPlan
    obstacles: Mapping[Way, str]

    def allows(self, place: Way) -> bool:
        return place not in self.obstacles

    def explain(self, facts: QueryFacts) -> Iterator[str]:
        """Yield a line for each way that is ruled out and could apply, the best plan last."""
        if facts.lacks_cluster and self.allows(IN_PROCESS):
            yield "runs in this process, because there is no cluster and its inputs are small"
        place = IN_PROCESS if facts.lacks_cluster else EXTRA_SLOT
        for way in filter(self.obstacles.get, (place, SINGLE_TASK, STATEMENT)):
            yield f"not {way.name}, because {self.obstacles[way]}"


def choose(facts: QueryFacts, failed: Mapping[Way, str]) -> Choice:
    """Return the best way to run a query. `failed` has the reasons to skip further ways."""
    obstacles = dict(failed)
    if facts.is_inline:
        obstacles[EXTRA_SLOT] = ""  # It needs no slot at all.
    drafts = {STATEMENT: facts.statement, SMALL_APPEND: facts.append}

    def admits(way: Way, draft: Draft) -> bool:
        if way not in obstacles and (obstacle := _find_obstacle(facts, way, draft)):
            obstacles[way] = obstacle
        return way not in obstacles

    way = next(way for way in PLANS if admits(way, drafts.get(way, facts.stages)))
    draft = drafts.get(way, facts.stages)
    admits(IN_PROCESS, draft)
    if way in (SMALL_APPEND, SINGLE_TASK):  # Their limits are stricter than the extra slot's.
        return Choice(way, as_single_task(draft.lowered), obstacles)
    admits(EXTRA_SLOT, draft)
    return Choice(way, draft.plan, obstacles)


def _find_obstacle(facts: QueryFacts, way: Way, draft: Draft) -> str:
    case = Case(facts, draft, way)
    try:
        return next(filter(None, (rule(case) for rule in way.rules)), "")
    except Obstacle as error:  # Some obstacles appear only while a statement is planned.
        return str(error)
