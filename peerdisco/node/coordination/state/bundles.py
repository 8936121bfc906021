"""`Bundles`: a compact description of a large stage's outputs. This module is pure.

Listing every map output in every reduce assignment would take maps times reduces entries. Instead,
the outputs on one node form a *bundle*, whose id is a hash of its contents. An assignment names
only the bundles and a range of labels, and each node asks the coordinator once what its bundle
contains. Tasks that ran again after the next stage was opened form separate bundles, so that
recovering from a loss does not change the ids of the other bundles.

Bundles are derived from the state, and are not replicated. `runner/shuffle/` implements the nodes'
side.
"""

from __future__ import annotations

from array import array
from bisect import insort
from collections.abc import Collection, Iterator, Sequence
from operator import attrgetter, itemgetter

from blake3 import blake3
from msgspec.structs import replace

from peerdisco.node.coordination.state.tasks import JobTask, StageState
from peerdisco.spec.bundle_messages import Bundle, BundleContents, Member
from peerdisco_common.codec import encode

OUTPUTS_LISTED_MAX = 16
"""If a task has more outputs than this and they can be bundled, the log holds only their totals."""
TASKS_LISTED_MAX = 256
"""A stage with more tasks than this is bundled if possible, however few outputs each task has."""
ID_BYTES = 12
STEP_TASKS = 8192
"""The number of tasks that are grouped or hashed before the event loop may run again."""

_version, _digest = attrgetter("finished_version"), attrgetter("digest")

Placed = tuple[int, int, JobTask]
"""A task's position in its stage's output order, its number, and the task itself."""
Holding = tuple[str, bool]
"""A bundle's key: the node that holds the outputs, and whether they come from a later rerun."""


def _holding(task: JobTask, since: int) -> Holding:
    return task.holder, task.finished_version > since


def group_by_holder(
    stage: StageState, into: dict[Holding, list[Placed]], since: int = 0
) -> Iterator[None]:
    """Add the tasks that have outputs to `into`, grouped by `Holding` and in the stage's order.

    This generator yields at intervals, so that the caller can let the event loop run.
    """
    tasks = stage.tasks
    for place, number in enumerate(stage.numbers):
        if place and not place % STEP_TASKS:
            yield
        if (task := tasks[number]).outputs:
            into.setdefault(_holding(task, since), []).append((place, number, task))


def members_of(tasks: list[Placed]) -> tuple[Member, ...]:
    """Convert tasks to the `Member` records with which their node locates their outputs."""
    return tuple(
        Member.of(place, number, task.outputs[0].url, task.digest) for place, number, task in tasks
    )


class Bundles:
    """The bundles through which `stage` reads the outputs of `before`.

    Call `build` until it returns False before using anything else.

    Attributes:
        encoded: The encoded list of bundles, as it is sent in an `Assignment`.
    """

    def __init__(self, before: StageState, stage: StageState) -> None:
        readers = (stage.tasks[number] for number in stage.numbers)
        self._starts = tuple(dict.fromkeys(one.label for one in readers if not one.is_scan))
        self._readers = blake3(encode(self._starts)).digest()
        self._since = stage.opened_version
        self._known = list(before.tasks)
        self._ids: dict[Holding, str] = {}
        self._tasks: dict[str, list[Placed]] = {}
        self._steps = self._building(replace(before, tasks=self._known))

    def build(self) -> bool:
        """Do one step of building the bundles, and return True if more steps remain."""
        return next(self._steps, False) is None

    def _building(self, before: StageState) -> Iterator[None]:
        held: dict[Holding, list[Placed]] = {}
        yield from group_by_holder(before, held, self._since)
        hashed = 0
        for key, tasks in held.items():
            self._put(key, tasks)
            if (hashed := hashed + len(tasks)) >= STEP_TASKS:
                hashed = 0
                yield
        self._encode()

    def renew(self, before: StageState, finished: Collection[int]) -> None:
        """Update the bundles that lose or gain outputs because the `finished` tasks ran again."""
        changed: dict[Holding, list[Placed]] = {}
        for task in (one for n in finished for one in (self._known[n], before.tasks[n])):
            if (key := _holding(task, self._since)) not in changed:
                held = self._tasks.get(self._ids.get(key, ""), ())
                changed[key] = [one for one in held if one[1] not in finished]
        places = {number: place for place, number in enumerate(before.order)}
        for number in finished:
            if (task := before.tasks[number]).outputs:
                placed = places.get(number, number), number, task
                insort(changed[_holding(task, self._since)], placed, key=itemgetter(0))
        self._known = list(before.tasks)
        for key, tasks in changed.items():
            self._put(key, tasks)
        self._encode()

    def _put(self, key: Holding, tasks: list[Placed]) -> None:
        self._tasks.pop(self._ids.pop(key, ""), None)
        if tasks:
            places, _, held = zip(*tasks, strict=True)
            numbers = array("q", (*places, *map(_version, held))).tobytes()
            names = key[0] + "".join(map(_digest, held))
            bundle = blake3(self._readers + numbers + names.encode()).hexdigest(ID_BYTES)
            self._ids[key], self._tasks[bundle] = bundle, tasks

    def _encode(self) -> None:
        self.encoded = encode([Bundle(key[0], bundle) for key, bundle in self._ids.items()])

    def contents(self, bundle: str) -> BundleContents:
        """Return the contents of a bundle. They are empty if the id is unknown."""
        return BundleContents(members_of(self._tasks.get(bundle, [])), self._starts)

    def held(self, bundle: str, tasks: Sequence[JobTask]) -> list[int]:
        """Return the numbers of a bundle's tasks that have not been rerun or lost since."""
        return [
            number
            for _, number, task in self._tasks.get(bundle, ())
            if tasks[number].finished_version == task.finished_version and tasks[number].available
        ]
