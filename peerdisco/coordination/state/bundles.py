"""`Bundles`: the outputs of a large stage by node, so that no task is told of each. Pure.

A *bundle* is what one node holds of a stage, and its id is a hash of that. An assignment names the
bundles and a range of labels, and each node asks once what its bundle contains. Tasks that ran
again after the next stage had begun form bundles of their own, so a loss changes no other one.

Bundles are derived from the state, and are not part of it. The nodes' side is `execution/shuffle/`.
"""

from __future__ import annotations

from array import array
from collections.abc import Sequence
from operator import attrgetter

from blake3 import blake3

from peerdisco.coordination.state.tasks import Stage, Task
from peerdisco.messages import Bundle, BundleContents, Member
from peerdisco_common.codec import encode

OUTPUTS_LISTED_MAX = 16
"""Of more outputs the log holds only the totals, if the next stage can read bundles."""
TASKS_LISTED_MAX = 256
"""The outputs of more tasks are bundled, however few each has."""
ID_BYTES = 12

_version, _digest = attrgetter("finished_version"), attrgetter("digest")

Placed = tuple[int, int, Task]
"""A task's place in the order of its stage, its number, and the task."""


def by_holder(stage: Stage, since: int = 0) -> dict[tuple[str, bool], list[Placed]]:
    """The tasks with outputs, by their node and whether they finished after a version."""
    held: dict[tuple[str, bool], list[Placed]] = {}
    tasks = stage.tasks
    for place, number in enumerate(stage.numbers):
        if (task := tasks[number]).outputs:
            key = task.holder, task.finished_version > since
            held.setdefault(key, []).append((place, number, task))
    return held


def members_of(tasks: list[Placed]) -> tuple[Member, ...]:
    """Tasks as their node knows them."""
    return tuple(
        Member.of(place, number, task.outputs[0].url, task.digest) for place, number, task in tasks
    )


class Bundles:
    """The bundles of a stage, for the one after it.

    Attributes:
        encoded: For an Assignment.
    """

    def __init__(self, before: Stage, stage: Stage) -> None:
        self._starts = tuple(stage.tasks[number].label for number in stage.numbers)
        readers = blake3(encode(self._starts)).digest()
        self._tasks: dict[str, list[Placed]] = {}
        bundles = []
        for (node, _), tasks in by_holder(before, stage.opened_version).items():
            places, _, held = zip(*tasks, strict=True)
            numbers = array("q", (*places, *map(_version, held))).tobytes()
            names = node + "".join(map(_digest, held))
            bundle = blake3(readers + numbers + names.encode()).hexdigest(ID_BYTES)
            self._tasks[bundle] = tasks
            bundles.append(Bundle(node, bundle))
        self.encoded = encode(bundles)

    def contents(self, bundle: str) -> BundleContents:
        """What a bundle contains; nothing if it is not one of these."""
        return BundleContents(members_of(self._tasks.get(bundle, [])), self._starts)

    def held(self, bundle: str, tasks: Sequence[Task]) -> list[int]:
        """The tasks in a bundle whose outputs still count, given the current ones."""
        return [
            number
            for _, number, task in self._tasks.get(bundle, ())
            if tasks[number].finished_version == task.finished_version and tasks[number].available
        ]
