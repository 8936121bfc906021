"""The JSON messages of the REST API about a job's errors, inputs and options; see `messages.py`."""

import enum

from peerdisco_common.rest.jobs import PlanStepView
from peerdisco_common.rest.messages import View


class Failing(enum.StrEnum):
    """What has failed: a task attempt, or a single call of a map's function.

    An attempt that was lost is distinguished from one that failed.
    """

    ATTEMPT = "attempt"
    LOST = "lost"
    ITEM = "item"


class ErrorExample(View, frozen=True, kw_only=True):
    """One example from a group of similar errors.

    Attributes:
        number: The number of the task or the item.
        input: What was being read, when known.
        record: The number of the failing record in the input, from 0; -1 when unknown.
        place: The record's position in its file, such as `line 3,900 of a.csv`, when known.
        value: The beginning of an item's arguments, which a read-only token does not see.
        task: The number of the task that has called an item; -1 when unknown.
    """

    number: int
    message: str
    node: str
    input: str = ""
    record: int = -1
    place: str = ""
    value: str = ""
    task: int = -1


class ErrorGroupView(View, frozen=True, kw_only=True):
    """A group of errors of the same type that were raised at the same place in the code.

    Attributes:
        message: The message of the group's first error.
        traceback: The end of the first error's traceback; may be empty.
        stage: The stage's name; empty in the catch-all group of remaining errors.
        nodes: Up to 20 pairs of a node's name and its number of errors, the highest first.
        examples: The first ten tasks or items.
    """

    failing: Failing
    message: str
    count: int
    traceback: str = ""
    stage: str = ""
    nodes: tuple[tuple[str, int], ...] = ()
    examples: tuple[ErrorExample, ...] = ()
    first_at: float = 0.0
    last_at: float = 0.0


class ErrorGroups(View, frozen=True, kw_only=True):
    """The response to `GET /api/v1/jobs/{name}/errors`: a job's errors, grouped by similarity.

    The largest groups come first. Groups of lost attempts come last.

    Attributes:
        is_recorded: False if the job ran on an earlier release that did not group errors. The
            errors then appear only in the job's events.
    """

    groups: tuple[ErrorGroupView, ...] = ()
    is_recorded: bool = True


class InputView(View, frozen=True, kw_only=True):
    """One input of a job, as it was submitted. A tag counts as a single input.

    Attributes:
        url: The URL of the input's first replica, without credentials or query string. A long URL
            is truncated. It is empty for a blob if the job reads protected tags.
        origin: The client's name for the input, such as the file that it has uploaded.
        name: The key of the input in `Job.run(inputs=...)`.
    """

    url: str
    origin: str = ""
    name: str = ""
    replicas: int = 1


class OptionView(View, frozen=True, kw_only=True):
    """An option of a job, with its value as display text. Most names are those of `Job.run`."""

    name: str
    value: str


class JobDescription(View, frozen=True, kw_only=True):
    """The response to `GET /api/v1/jobs/{name}/description`: a job's inputs and options.

    It never contains the job's functions or parameters.

    Attributes:
        total: How many inputs the job has.
        next: Pass as `first` for the next page of inputs; -1 at the end.
        options: The job's options that are visible to the cluster. It is empty if the submission
            never completed.
        output: The tag or the folder that the job writes.
        plan: The steps of a query. The last step produces the result.
        placeholders: How many of a query's inputs are not listed, because they contain no data and
            only serve to start a task.
        sql: The SQL that the user passed to `query`, without the values of its parameters.
    """

    inputs: tuple[InputView, ...] = ()
    total: int = 0
    next: int = -1
    options: tuple[OptionView, ...] = ()
    output: str = ""
    plan: tuple[PlanStepView, ...] = ()
    placeholders: int = 0
    sql: str = ""
