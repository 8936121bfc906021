"""The table of the ways in which a query can run, and the choice among them.

The rules are pure functions of the facts about the action and about its plans. A choice rests on
estimates, so it must change no row of a result. `explain()` prints the rules' reasons, and the
reference prints the whole table. Decision 0055 explains the limits.
"""

import math
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import NamedTuple

from peerdisco.dataset.execution.facts import QueryFacts
from peerdisco.dataset.execution.planning import Draft
from peerdisco.dataset.execution.statement_planning import StatementDraft
from peerdisco.dataset.plan.partitions import Partition
from peerdisco.dataset.plan.stages.lowering import PhysicalPlan
from peerdisco.dataset.plan.stages.row_growth import find_multiplying_step
from peerdisco.dataset.plan.stages.shortcuts import as_single_task
from peerdisco.dataset.plan.stages.statement_steps import Obstacle, find_unlisted
from peerdisco.spec.messages.stage_messages import Grouping
from peerdisco_common.units import format_size

MIB = 1 << 20


class Case(NamedTuple):
    """What a rule judges: a way to run a query, and the plan that would run in this way."""

    facts: QueryFacts
    draft: Draft
    way: Way


class Rule(NamedTuple):
    """A reason against a way. `applies` may return a more specific reason in place of True."""

    reason: str
    applies: Callable[[Case], bool | str]


@dataclass(eq=False)
class Way:
    """A column of the table.

    Attributes:
        rules: The cheap rules come first, because a fact is gathered only when a rule reads it.
        column_bytes_max: The limit on the decoded columns that the query reads from Parquet or
            from a table in memory.
        other_bytes_max: The limit on the inputs in all other formats.
        files_max: The most files of one source. With 0, a sample of the files is measured.
        joined_rows_max: A join with a smaller estimated result does not count as multiplying.
    """

    name: str
    rules: tuple[Rule, ...] = ()
    column_bytes_max: int = 0
    other_bytes_max: int = 0
    files_max: int = 0
    joined_rows_max: int = 10_000_000


def _resumes_other_plan(case: Case) -> bool:
    resumed = case.facts.resumed
    if resumed is None:
        return False
    was_statement = case.facts.resumes_statement
    was_one_task = resumed.stages[0].grouping is Grouping.GROUP_ALL
    was_append = was_one_task and resumed.is_small and not was_statement
    return not {STATEMENT: was_statement, SMALL_APPEND: was_append}.get(case.way, was_one_task)


def _is_partitioned_append(case: Case) -> bool:
    # Neither DuckDB's sort nor the tie-breaker of a statement keeps the order of the rows.
    is_partitioned = isinstance(case.facts.query.step, Partition)
    return is_partitioned and not _find_obstacle(case.facts, SMALL_APPEND, case.facts.append)


def _find_growth(case: Case) -> str:
    step = find_multiplying_step(case.draft.optimized, case.way.joined_rows_max)
    return f"the step '{step}' may multiply its rows" if step else ""


def _find_excess(case: Case) -> str:
    way = case.way
    if way is STATEMENT and isinstance(case.draft, StatementDraft):
        return case.draft.find_excess()
    load = 0.0
    for name, has_columns, size in case.draft.measure(way.files_max):
        if size == math.inf and way.files_max:
            return f"{name} has an unknown size, or more than {way.files_max:,} files"
        limit = way.column_bytes_max if has_columns else way.other_bytes_max
        load += size / limit
        if load >= 1:
            return f"it may read more than {format_size(limit)}{' of columns' * has_columns}"
    return ""


NEEDS_NODE = Rule(
    "there is a cluster, the result is stored, or it has options beyond `name` and `owner`",
    lambda case: case.facts.need_for_node,
)
NO_APPEND = Rule(
    "it is not an append, or `from_items` has `tasks`", lambda case: not case.facts.may_merge_parts
)
TASK_OPTION = Rule(
    "it has `single_task=False`, `cache`, `partitions`, `split_size`, `max_failed_inputs` or a "
    "fractional `max_bad_records`",
    lambda case: case.facts.choices.need_for_tasks,
)
RESUMES = Rule("the job that it resumes has another kind of plan", _resumes_other_plan)
FUNCTION = Rule("it calls a Python function", lambda case: case.facts.calls_function)
UNLISTED = Rule("a source or a step does not qualify", lambda case: find_unlisted(case.facts.query))
PARTITIONED = Rule("it is a small append to a partitioned table", _is_partitioned_append)
TIMEOUT = Rule("it has a timeout, which applies to each task", lambda case: case.facts.has_timeout)
SKIPS = Rule("the cluster sets max_failed_inputs", lambda case: case.facts.room.skips_inputs)
NOT_LINUX = Rule("a node does not run Linux", lambda case: not case.facts.room.is_linux)
GROWTH = Rule("it may multiply its rows", _find_growth)
SPREAD = Rule("it is repartitioned", lambda case: case.draft.is_repartitioned)
LIMIT = Rule("a limit may stop reading early", lambda case: bool(case.draft.limited_reads))
UNTYPED = Rule("its types are inferred file by file", lambda case: not case.draft.can_combine_files)
PARTS = Rule("it stores one part for each input", lambda case: case.draft.stores_part_per_input)
REMOTE = Rule("it reads data from other machines", lambda case: not case.draft.is_local)
NO_PREVIEW = Rule(
    "it is not `show` without options and outside a run, or it filters or combines rows",
    lambda case: not case.facts.is_preview,
)
NOT_FETCHED = Rule(
    "it is not `to_pandas`, `to_polars` or `to_arrow` without options and outside a run",
    lambda case: not case.facts.needs_no_job,
)
NOT_IN_MEMORY = Rule(
    "a source is not from `from_items`, or has `tasks`", lambda case: not case.facts.is_in_memory
)
COPIES = Rule(
    "it writes to a tag or a folder, belongs to a run, or has `cache` or `max_failed_inputs`",
    lambda case: case.facts.needs_copies or not case.facts.is_repeatable,
)
FAR = Rule(
    "there are several nodes, or the node has another machine or user",
    lambda case: not case.facts.room.shares_files,
)
SIZE = Rule("it exceeds the limits above, or its size is unknown", _find_excess)

_ONE_TASK = (TASK_OPTION, RESUMES, FUNCTION)
STATEMENT = Way(
    "one statement",
    (*_ONE_TASK, UNLISTED, PARTITIONED, TIMEOUT, SKIPS, NOT_LINUX, GROWTH, LIMIT, PARTS, SIZE),
    column_bytes_max=1024 * MIB,  # This limit applies to each thread.
    other_bytes_max=32 * MIB,
    files_max=1000,
)
SMALL_APPEND = Way(
    "a small append",
    (NO_APPEND, *_ONE_TASK, GROWTH, SPREAD, LIMIT, UNTYPED, SIZE, SKIPS),
    column_bytes_max=4 * MIB,
    other_bytes_max=4 * MIB,
    files_max=256,
    joined_rows_max=0,
)
SINGLE_TASK = Way(
    "a single task",
    (*_ONE_TASK, GROWTH, SPREAD, LIMIT, UNTYPED, PARTS, SIZE, SKIPS),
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
    (NEEDS_NODE, FUNCTION, GROWTH, SPREAD, REMOTE, SIZE),
    column_bytes_max=512 * MIB,
    other_bytes_max=16 * MIB,
    files_max=32,
)
EXTRA_SLOT = Way(
    "in an extra slot",
    (FUNCTION, GROWTH, SIZE),
    column_bytes_max=128 * MIB,
    other_bytes_max=128 * MIB,
)
PREVIEW = Way("as a preview in this process", (NO_PREVIEW, GROWTH, REMOTE))
IN_MEMORY = Way(
    "in this process, from memory",
    (NOT_FETCHED, NOT_IN_MEMORY, TASK_OPTION, FUNCTION, GROWTH, SPREAD, SIZE),
    column_bytes_max=128 * MIB,
    other_bytes_max=4 * MIB,
)
IN_PLACE = Way("without an upload", (FUNCTION, COPIES, FAR, SKIPS))
PLACES = (IN_PROCESS, PREVIEW, IN_MEMORY, EXTRA_SLOT, IN_PLACE)
"""How any kind of plan may run, apart from ordinary slots and uploaded files."""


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
    statement = StatementDraft(
        facts, STATEMENT.column_bytes_max, STATEMENT.other_bytes_max, STATEMENT.files_max
    )
    drafts = {STATEMENT: statement, SMALL_APPEND: facts.append}

    def admits(way: Way, draft: Draft) -> bool:
        if way not in obstacles and (obstacle := _find_obstacle(facts, way, draft)):
            obstacles[way] = obstacle
        return way not in obstacles

    way = next(way for way in PLANS if admits(way, drafts.get(way, facts.stages)))
    draft = drafts.get(way, facts.stages)
    may_be_exempt = not admits(IN_PROCESS, draft) and IN_PROCESS not in failed
    if may_be_exempt and (admits(PREVIEW, draft) or admits(IN_MEMORY, draft)):
        del obstacles[IN_PROCESS]
    admits(IN_PLACE, draft)
    if way in (SMALL_APPEND, SINGLE_TASK):  # Their limits are stricter than the extra slot's.
        return Choice(way, as_single_task(draft.lowered), obstacles)
    admits(EXTRA_SLOT, draft)
    return Choice(way, draft.plan, obstacles)


def _find_obstacle(facts: QueryFacts, way: Way, draft: Draft) -> str:
    try:
        for rule in way.rules:
            if verdict := rule.applies(Case(facts, draft, way)):
                return verdict if isinstance(verdict, str) else rule.reason
    except Obstacle as error:  # Some obstacles appear only while a statement is planned.
        return str(error)
    return ""
