"""`Bundles`: describes a large stage's outputs compactly, by grouping them by node.

Pure: it does no I/O and reads no clock.

Listing every map output in every reduce assignment would take maps times reduces entries. Instead,
the outputs on one node form a *bundle*, whose id is a hash of its contents. An assignment names
only the bundles and a range of labels, and each node asks the coordinator once what its bundle
contains. Tasks that ran again after the next stage was opened form separate bundles, so that
recovering from a loss does not change the ids of the other bundles.

Bundles are derived from the state, and are not replicated. `runner/shuffle/` implements the nodes'
side.
"""

from array import array
from bisect import insort
from collections.abc import Collection, Iterator, Sequence
from operator import attrgetter, itemgetter

from blake3 import blake3
from msgspec.structs import replace

from peerdisco.node.coordination.state.tasks import JobTask, StageState
from peerdisco.spec.messages.bundle_messages import Bundle, BundleContents, Member
from peerdisco.spec.shuffle.sides import Share
from peerdisco_common.codec import encode

OUTPUTS_LISTED_MAX = 16
"""If a task has more outputs than this and they can be bundled, the log holds only their totals."""
TASKS_LISTED_MAX = 256
"""A stage with more tasks than this is bundled if possible, however few outputs each task has."""
ID_BYTES = 12
STEP_TASKS = 8192
"""The number of tasks that are grouped or hashed before the event loop may run again."""

_get_version = attrgetter("finished_version")
_get_digest = attrgetter("digest")

type Producer = tuple[int, int, JobTask]
"""A task's position in its stage's output order, its number, and the task itself."""
type BundleKey = tuple[str, bool]
"""The node that holds a bundle's outputs, and whether the outputs come from a later rerun."""


def _make_key(task: JobTask, opened_version: int) -> BundleKey:
    return task.holder, task.finished_version > opened_version


def _find_first_label(reader: JobTask) -> int:
    share = Share.of(reader.label_range, reader.share)
    return share.labels[0] if share else reader.label


def group_by_holder(
    stage: StageState, groups: dict[BundleKey, list[Producer]], opened_version: int = 0
) -> Iterator[None]:
    """Group a stage's tasks by the node that stores their outputs, adding them to `groups`.

    Tasks keep their order, and tasks without outputs are skipped. `opened_version` is the value of
    the job's logical clock when the next stage began.

    This generator yields at intervals, so that the caller can let the event loop run.
    """
    tasks = stage.tasks
    for position, number in enumerate(stage.numbers):
        if position and not position % STEP_TASKS:
            yield
        task = tasks[number]
        if task.outputs:
            groups.setdefault(_make_key(task, opened_version), []).append((position, number, task))


def list_members(producers: list[Producer]) -> tuple[Member, ...]:
    """Convert tasks to `Member` records, which a node uses to find the tasks' output files."""
    return tuple(
        Member.of(position, number, task.outputs[0].url, task.digest)
        for position, number, task in producers
    )


class Bundles:
    """The shuffle outputs of the `previous` stage, grouped by node for `stage` to read.

    Each group is called a bundle. Call `build` until it returns False before using anything else.

    Attributes:
        encoded: The encoded list of bundles, as it is sent in an `Assignment`.
    """

    def __init__(self, previous: StageState, stage: StageState) -> None:
        readers = (stage.tasks[number] for number in stage.numbers)
        self._first_labels = tuple(
            dict.fromkeys(_find_first_label(reader) for reader in readers if not reader.is_scan)
        )
        self._labels_hash = blake3(encode(self._first_labels)).digest()
        self._opened_version = stage.opened_version
        self._tasks = list(previous.tasks)
        """The previous stage's tasks as they were at the latest update."""
        self._ids: dict[BundleKey, str] = {}
        self._producers: dict[str, list[Producer]] = {}
        self._steps = self._build_in_steps(replace(previous, tasks=self._tasks))

    def build(self) -> bool:
        """Do one step of grouping the outputs by node, and return True if more steps remain."""
        return next(self._steps, False) is None

    def _build_in_steps(self, previous: StageState) -> Iterator[None]:
        groups: dict[BundleKey, list[Producer]] = {}
        yield from group_by_holder(previous, groups, self._opened_version)
        tasks_hashed = 0
        for key, producers in groups.items():
            self._set_bundle(key, producers)
            tasks_hashed += len(producers)
            if tasks_hashed >= STEP_TASKS:
                tasks_hashed = 0
                yield
        self._encode()

    def update(self, previous: StageState, finished: Collection[int]) -> None:
        """Update the per-node groups of outputs after the `finished` tasks have run again."""
        # Remove the finished tasks from their old and new bundles, then insert their new outputs.
        changed: dict[BundleKey, list[Producer]] = {}
        for number in finished:
            for task in (self._tasks[number], previous.tasks[number]):
                key = _make_key(task, self._opened_version)
                if key not in changed:
                    members = self._producers.get(self._ids.get(key, ""), ())
                    changed[key] = [member for member in members if member[1] not in finished]
        positions = {number: position for position, number in enumerate(previous.order)}
        for number in finished:
            task = previous.tasks[number]
            if task.outputs:
                producer = (positions.get(number, number), number, task)
                insort(changed[_make_key(task, self._opened_version)], producer, key=itemgetter(0))
        self._tasks = list(previous.tasks)
        for key, producers in changed.items():
            self._set_bundle(key, producers)
        self._encode()

    def _set_bundle(self, key: BundleKey, producers: list[Producer]) -> None:
        """Replace the group of outputs under `key`, or remove it if `producers` is empty."""
        old_id = self._ids.pop(key, "")
        self._producers.pop(old_id, None)
        if not producers:
            return
        positions, _, tasks = zip(*producers, strict=True)
        numbers = array("q", (*positions, *map(_get_version, tasks))).tobytes()
        names = key[0] + "".join(map(_get_digest, tasks))
        bundle_id = blake3(self._labels_hash + numbers + names.encode()).hexdigest(ID_BYTES)
        self._ids[key] = bundle_id
        self._producers[bundle_id] = producers

    def _encode(self) -> None:
        bundles = [Bundle(node, bundle_id) for (node, _), bundle_id in self._ids.items()]
        self.encoded = encode(bundles)

    def contents(self, bundle_id: str) -> BundleContents:
        """Return the list of outputs in a bundle (one node's shuffle outputs).

        The list is empty if the id is unknown.
        """
        return BundleContents(list_members(self._producers.get(bundle_id, [])), self._first_labels)

    def list_unchanged(self, bundle_id: str, tasks: Sequence[JobTask]) -> list[int]:
        """Return the tasks in a bundle whose outputs are still valid.

        A bundle is a group of shuffle outputs on one node.

        `bundle_id` identifies those outputs, and `tasks` is the current state of the tasks that
        wrote them. A task's outputs are invalid if they were lost, or if the task has run again.
        """
        return [
            number
            for _, number, task in self._producers.get(bundle_id, ())
            if tasks[number].finished_version == task.finished_version and tasks[number].available
        ]
