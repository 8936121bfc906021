"""Errors grouped by their tracebacks, in limited space. Pure.

Workers group the errors of a batch of items, and a job's history those of all attempts. Errors
belong together if one type was raised at one place, whatever value their message names.
"""

from __future__ import annotations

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
    """What went wrong: an attempt failed, it was lost, or an item has no value."""

    ATTEMPT = "attempt"
    LOST = "lost"
    ITEM = "item"


class Example(Message, frozen=True, array_like=True):
    """One error of a group.

    Attributes:
        number: The number of the task, or of the item.
        input: The display name of what was being read.
        record: The number of the record in that input, from 0; -1 when unknown.
    """

    number: int
    message: str
    node: str = ""
    input: str = ""
    record: int = -1
    place: str = ""  # as in `TaskError`


class ErrorGroup(Message, frozen=True, array_like=True):
    """Errors that belong together.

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


def single(failing: Failing, example: Example, traceback: str = "") -> ErrorGroup:
    """Make a group of a single error."""
    message, read = (text[:MESSAGE_CHARACTERS_MAX] for text in (example.message, example.input))
    frames = _FRAME.findall(traceback)[-FRAMES_COMPARED:]
    kind = message.partition(":")[0] if frames else _NUMBER.sub("", message)
    if len(traceback) > TRACEBACK_CHARACTERS_MAX:
        traceback = f"...\n{traceback[-TRACEBACK_CHARACTERS_MAX:]}"
    signature = "\n".join((kind, *frames))[:TRACEBACK_CHARACTERS_MAX] or "?"
    return ErrorGroup(
        failing, signature, traceback, (replace(example, message=message, input=read),)
    )


def placed(group: ErrorGroup, stage: str, node: str, at: float) -> ErrorGroup:
    """Add the stage, node and time of an attempt to a group of its errors."""
    examples = tuple(replace(one, node=node) for one in group.examples)
    nodes = ((node, group.count),)
    return replace(group, examples=examples, stage=stage, nodes=nodes, first_at=at, last_at=at)


def with_group(
    groups: Sequence[ErrorGroup], new: ErrorGroup, most: int = GROUPS_MAX
) -> tuple[ErrorGroup, ...]:
    """Merge `new` into the groups. Beyond `most`, one catch-all per `Failing` takes the rest."""
    if len(groups) >= most and all(_key(group) != _key(new) for group in groups):
        new = replace(new, signature="", traceback="", stage="")
    for place, group in enumerate(groups):
        if _key(group) == _key(new):
            return (*groups[:place], _joined(group, new), *groups[place + 1 :])
    return (*groups, new)


def commands_failed(groups: Sequence[ErrorGroup]) -> int:
    """How many items are shell commands that have failed. They have a value all the same."""
    signature = _NUMBER.sub("", FAILED_COMMAND)
    return sum(one.count for one in groups if one.signature == signature)


def _key(group: ErrorGroup) -> tuple[Failing, str, str]:
    return group.failing, group.signature and group.stage, group.signature


def _joined(first: ErrorGroup, second: ErrorGroup) -> ErrorGroup:
    nodes = Counter(dict(first.nodes))
    nodes.update(dict(second.nodes))
    known = [one.number for one in first.examples]
    examples = (*first.examples, *(one for one in second.examples if one.number not in known))
    return replace(
        first,
        examples=examples[:EXAMPLES_MAX],
        count=first.count + second.count,
        nodes=tuple(nodes.items())[:NODES_MAX],
        last_at=second.last_at,
    )
