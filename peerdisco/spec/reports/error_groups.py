"""Groups similar errors by their tracebacks, using a bounded amount of space.

Pure: it does no I/O and reads no clock.

Workers group the errors of a batch of items, and a job's history groups the errors of all attempts.
Errors are in the same group if they have the same type and were raised at the same place, even if
their messages differ.
"""

import enum
import re
from collections import Counter
from collections.abc import Sequence

from msgspec.structs import replace

from peerdisco_common.codec import Message

GROUPS_MAX = 20
"""The most groups of a job. Further errors are counted in one group without a signature."""
BATCH_GROUPS_MAX = 3
NODES_MAX = 20
EXAMPLES_MAX = 10
FRAMES_COMPARED = 4
MESSAGE_CHARACTERS_MAX = 300
TRACEBACK_CHARACTERS_MAX = 3000
OTHERS = "other errors, which are not told apart"
FAILED_COMMAND = "the command has exited with a code other than 0"

_FRAME = re.compile(r'^[ |]*File "(?:[^"\n]*/)?([^"/\n]*", line .*)', re.MULTILINE)
_NUMBER = re.compile(r"\d+")


class Failing(enum.StrEnum):
    """The kind of a failure: a failed attempt, a lost attempt, or an item that has no value."""

    ATTEMPT = "attempt"
    LOST = "lost"
    ITEM = "item"


class Example(Message, frozen=True, array_like=True):
    """One error of a group.

    Attributes:
        number: The number of the task, or of the item.
        input: The display name of what was being read.
        record: The number of the record in that input, from 0; -1 when unknown.
        value, task: For an item, the beginning of its arguments, and the task that has called it.
    """

    number: int
    message: str
    node: str = ""
    input: str = ""
    record: int = -1
    place: str = ""  # as in `TaskError`
    value: str = ""
    task: int = -1


class ErrorGroup(Message, frozen=True, array_like=True):
    """A group of errors that have the same type and were raised at the same place.

    Attributes:
        traceback: The end of the first error's traceback.
        examples: The first few errors, each of another task or item.
        nodes: The first few nodes on which the errors happened, each with its count.
        first_at, last_at: Wall times of the first and the latest error.
    """

    failing: Failing
    signature: str
    traceback: str
    examples: tuple[Example, ...]
    count: int = 1
    stage: str = ""
    nodes: tuple[tuple[str, int], ...] = ()
    first_at: float = 0.0
    last_at: float = 0.0


def create_group(failing: Failing, example: Example, traceback: str = "") -> ErrorGroup:
    """Create an error group that contains a single error."""
    message = example.message[:MESSAGE_CHARACTERS_MAX]
    input_name = example.input[:MESSAGE_CHARACTERS_MAX]
    frames = _FRAME.findall(traceback)[-FRAMES_COMPARED:]
    kind = message.partition(":")[0] if frames else _NUMBER.sub("", message)
    if len(traceback) > TRACEBACK_CHARACTERS_MAX:
        traceback = f"...\n{traceback[-TRACEBACK_CHARACTERS_MAX:]}"
    signature = "\n".join((kind, *frames))[:TRACEBACK_CHARACTERS_MAX] or "?"
    return ErrorGroup(
        failing, signature, traceback, (replace(example, message=message, input=input_name),)
    )


def locate_group(group: ErrorGroup, stage: str, node: str, at: float, task: int = -1) -> ErrorGroup:
    """Add the stage, node and time of an attempt to a group of its errors."""
    examples = tuple(replace(example, node=node, task=task) for example in group.examples)
    return replace(
        group, examples=examples, stage=stage, nodes=((node, group.count),), first_at=at, last_at=at
    )


def with_group(
    groups: Sequence[ErrorGroup], new: ErrorGroup, most: int = GROUPS_MAX
) -> tuple[ErrorGroup, ...]:
    """Return the groups with `new` merged into a matching group, or appended.

    Once there are `most` groups, unmatched errors go to one catch-all group per kind of failure.
    """
    if len(groups) >= most and all(_key(group) != _key(new) for group in groups):
        new = replace(new, signature="", traceback="", stage="")
    for place, group in enumerate(groups):
        if _key(group) == _key(new):
            return (*groups[:place], _merge_groups(group, new), *groups[place + 1 :])
    return (*groups, new)


def commands_failed(groups: Sequence[ErrorGroup]) -> int:
    """Count the items of a map that are shell commands which have failed.

    Unlike other failed items, they still have a result value.
    """
    signature = _NUMBER.sub("", FAILED_COMMAND)
    return sum(group.count for group in groups if group.signature == signature)


def _key(group: ErrorGroup) -> tuple[Failing, str, str]:
    return group.failing, group.signature and group.stage, group.signature


def _merge_groups(first: ErrorGroup, second: ErrorGroup) -> ErrorGroup:
    nodes = Counter(dict(first.nodes))
    nodes.update(dict(second.nodes))
    listed_numbers = [example.number for example in first.examples]
    examples = (
        *first.examples,
        *(example for example in second.examples if example.number not in listed_numbers),
    )
    return replace(
        first,
        examples=examples[:EXAMPLES_MAX],
        count=first.count + second.count,
        nodes=tuple(nodes.items())[:NODES_MAX],
        last_at=second.last_at,
    )
