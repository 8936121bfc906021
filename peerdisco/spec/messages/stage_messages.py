"""The messages that describe the stages of a job, as parts of a `JobSpec`. This module is pure.

`peerdisco/messages.py` explains how messages are encoded and changed.
"""

import enum

from peerdisco.spec.calls.call_limits import CallLimits
from peerdisco.spec.shuffle.sides import Side
from peerdisco_common.codec import Message


class Grouping(enum.StrEnum):
    """How the outputs of one stage are grouped into the tasks of the next (Disco's names)."""

    SPLIT = "split"
    GROUP_LABEL = "group_label"
    GROUP_NODE = "group_node"
    GROUP_NODE_LABEL = "group_node_label"
    GROUP_ALL = "group_all"


class StageInput(Message, frozen=True, array_like=True):
    """Assigns one of the job's named inputs to a stage, possibly depending on `Decision` results.

    Attributes:
        within: The stage reads the input only if all of these decisions are within their limits.
        beyond: The stage reads the input only if all of these decisions exceed their limits.
        pool: If set, the allowed fractions of failed inputs and bad records also apply separately
            to the inputs that have this pool name.
        team: If not 0, one task reads the neighbouring inputs that have this number.
        group_length: If not 0, one task reads about this many small files of the same folder.
    """

    name: str
    within: tuple[str, ...] = ()
    beyond: tuple[str, ...] = ()
    pool: str = ""
    team: int = 0
    group_length: int = 0


class Decision(Message, frozen=True, array_like=True):
    """A choice between two query plans that is made at run time, based on a data size.

    The choice depends on whether a total size stays within `limit`.

    The total is the sum of the sizes that tasks contribute under `name`
    (`spec/shuffle/contributions.py`).

    Attributes:
        if_within, if_beyond: The optional message for users in each case. `{size}` is replaced with
            the total.
    """

    name: str
    limit: int
    if_within: str
    if_beyond: str


class Pruning(Message, frozen=True, array_like=True):
    """Describes the inputs that later stages may skip, depending on the rows of a join input.

    See `spec/inputs/pruning.py`.

    Attributes:
        sizes: The names of the side's contributions, whose totals are all 0 if it has no rows. The
            marks belong to the first name.
        inputs: The names of the inputs that are skipped if the side has no rows.
        files: For each partition column that is a join key, an input's name and its files' marks.
        optional: Those of `inputs` that need no task at all, since no later step waits for them.
    """

    sizes: tuple[str, ...]
    inputs: tuple[str, ...]
    files: tuple[tuple[str, bytes], ...] = ()
    optional: tuple[str, ...] = ()


class PlanStep(Message, frozen=True, array_like=True):
    """One step of a query's plan, for display.

    Attributes:
        inputs: The indexes of the earlier steps that provide its rows, with the main input first.
        operators: The numbers of the operators whose counters describe it; see
            `spec/reports/counters.py`.
        stage: The stage that is planned to run the step. Another stage may take it over.
        sql: In the last step, the SQL that the user wrote for the query, if any.
        remedy: Unused. The field stays because fields are encoded by position.
    """

    text: str
    inputs: tuple[int, ...]
    operators: tuple[int, ...]
    stage: str = ""
    sql: str = ""
    remedy: str = ""


class StatementSpec(Message, frozen=True, array_like=True):
    """Marks a stage whose only task runs a whole query as one SQL statement.

    The task reads local copies of its blobs, and takes the slots that are free when it starts.

    Attributes:
        threads_max: The most slots that the task can use.
        may_give_up: Whether the task should fail at once if it lacks resources, because a client
            then runs the query by stages.
    """

    threads_max: int = 1
    may_give_up: bool = False


class StageSpec(Message, frozen=True, array_like=True):
    """The definition of one stage of a job's pipeline.

    The fields from `cpus` to `labels` are as in `Resources`. If one is None, the job's value holds.

    Attributes:
        name: The stage's name, which is unique within the job.
        grouping: How the outputs of the previous stage are grouped into this stage's tasks.
        concurrent: True if tasks may start while the previous stage is still running.
        inputs: The job inputs that this stage reads with *scan tasks*; see
            `spec/inputs/stage_inputs.py`.
        decisions: The decisions that are made when this stage is complete.
        tasks_min: The desired minimum number of tasks; see `coordination/state/partitions.py`.
        divides: True if a skewed label may be split among several tasks.
        subject: In the first stage, a description of what the job reads or writes, for job lists.
        calls: The limits on calls of the stage's functions.
        beside: The other stages whose records count towards this stage's fraction of bad records.
        plan: In the first stage of a query, the steps of the whole query.
        prunings: The inputs that later stages may skip, depending on this stage's contributions.
        gathered_bytes: If not 0, a task of a `split` stage reads consecutive outputs up to this
            total size.
        sides: The inputs of joins that the previous stage shuffles to this stage. Jobs of older
            wire versions ignore them; see `spec/shuffle/sides.py`.
        slots: If not 0, the stage's results do not depend on its tasks, and it may have smaller
            tasks than usual in order to use this many slots. Jobs of older wire versions ignore it.
        statement: Set if the stage runs a whole query as one statement.
        overlaps: True if a `split` stage of a query is concurrent, and keeps the order of its
            tasks; see `coordination/state/overlap.py`.
        gathered_rows: If not 0, a task of such a stage reads consecutive outputs until it has about
            this many rows; see `gather_batches` in `coordination/state/grouping.py`.
    """

    name: str
    grouping: Grouping
    concurrent: bool = False
    cpus: int | None = None
    memory_bytes: int | None = None
    gpus: int | None = None
    labels: tuple[str, ...] | None = None
    description: str = ""
    inputs: tuple[StageInput, ...] = ()
    decisions: tuple[Decision, ...] = ()
    tasks_min: int = 0
    divides: bool = False
    subject: str = ""
    calls: tuple[CallLimits, ...] = ()
    beside: tuple[int, ...] = ()
    plan: tuple[PlanStep, ...] = ()
    prunings: tuple[Pruning, ...] = ()
    gathered_bytes: int = 0
    sides: tuple[Side, ...] = ()
    slots: int = 0
    statement: StatementSpec | None = None
    overlaps: bool = False
    gathered_rows: int = 0
