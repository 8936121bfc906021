"""`Replay`: matches the requests of a restarted program with the steps in its journal.

A step is either a *read*, or a *change* such as a job or an update of a tag. Three rules apply:

1. A request only ever matches a step with the same action and parts, from the same line of code.
2. The main thread must repeat its changes in their original order. Other threads and asyncio tasks
   may make their requests in any order, because their order depends on timing.
3. The program may do something new only after it has repeated every recorded change.

A restarted program may make fewer reads. For example, it skips a loop that reads a tag while a job
is running, because that job has finished by now. Each read therefore records the last job that
its thread had seen end, so that it never receives a value from the time when that job was running.
"""

from collections import defaultdict, deque
from collections.abc import Iterable

from msgspec.structs import replace

from peerdisco.client.steps.constants import Texts, find_differences
from peerdisco.messages import WIRE
from peerdisco_common.codec import Message

OTHER_THREAD = -1
DIVERGED = "the restarted program differs from its earlier attempt."
ADVICE = (
    "A run must make the same requests in every attempt. Use peerdisco.run_time() instead of the "
    "current time, and peerdisco.once(function) for IDs, downloads and other values that change. "
    "The order of a thread's requests must not depend on timing."
)
UPGRADED = (
    "the run began on another release of peerdisco, which made other requests for this program, so "
    "it cannot continue. Check what its first attempt has written, and run the program again."
)


class Request(Message, frozen=True, array_like=True):
    """Describes a cluster operation that a program requests, such as submitting a job.

    Attributes:
        position: The number of changes that the main thread has made before this request, or
            `OTHER_THREAD`.
        lines: The line numbers in the program's call stack.
    """

    action: str
    parts: tuple[tuple[str, str], ...]
    is_change: bool
    position: int
    lines: tuple[int, ...] = ()


class Step(Message, frozen=True, array_like=True):
    """A record in the journal. A later record with the same number replaces an earlier record.

    Attributes:
        after_job: The last job that the thread had seen end.
        outcome: The pickled result and exception, or None if a change has only been announced.
        pack: The job pack of a submission that has been announced.
        constants: The values within the request, which are stored only with its announcement.
        wire: The wire version of the release that has recorded the step, or 0 before 0.11.0.
    """

    number: int
    request: Request
    after_job: str
    started_at: float
    outcome: bytes | None = None
    pack: bytes = b""
    constants: Texts = ()
    wire: int = 0


class Replay:
    """The recorded steps that the program has not repeated yet."""

    def __init__(self, records: Iterable[Step]) -> None:
        steps: dict[int, Step] = {}
        for record in records:
            constants = steps.get(record.number, record).constants
            steps[record.number] = replace(record, constants=constants)
        self.is_from_other_release = any(step.wire != WIRE for step in steps.values())
        self._steps: defaultdict[Request, deque[Step]] = defaultdict(deque)
        self._changes: dict[int, Step] = {}
        for step in sorted(steps.values(), key=lambda step: step.number):
            self._steps[step.request].append(step)
            if step.request.is_change:
                self._changes[step.number] = step

    @property
    def next_change(self) -> Request | None:
        """The oldest recorded write operation that has not been replayed yet, or None."""
        return next((step.request for step in self._changes.values()), None)

    def take(self, request: Request, after_job: str) -> Step | None:
        """Remove and return the step that matches a request, if there is such a step."""
        candidates = self._steps.get(request)
        if not candidates:
            return None
        step = next((step for step in candidates if step.after_job == after_job), None)
        if step is None and not self._changes:
            return None
        step = step or candidates[0]
        while request.position != OTHER_THREAD and candidates[0] is not step:
            candidates.popleft()
        candidates.remove(step)
        self._changes.pop(step.number, None)
        return step

    def finish(self) -> None:
        """End the replay, and discard the recorded reads that were not replayed.

        Their results are stale once the program has performed a new operation.
        """
        self._steps.clear()

    def has_change_at(self, position: int) -> bool:
        """Return True if the recorded write operation at `position` has not been replayed yet."""
        return any(step.request.position == position for step in self._changes.values())

    def describe_difference(self, new: Step) -> str:
        """Return a message that explains how a new step differs from the closest recorded step."""
        request = new.request

        def distance(step: Step) -> tuple[bool, bool, int]:
            recorded = step.request
            return (
                recorded.position != request.position,
                recorded.action != request.action,
                step.number,
            )

        remaining = (step for steps in self._steps.values() for step in steps)
        closest = min(remaining, key=distance)
        recorded = closest.request
        if recorded.action != request.action:
            return f"It now tries to {request.action}, but it used to {recorded.action}."
        before = dict(recorded.parts)
        now = dict(request.parts)
        differences = [
            (name, before.get(name, "not set"), now.get(name, "not set"))
            for name in before | now
            if before.get(name) != now.get(name)
        ]
        if not differences:
            return f"It tries to {request.action} at a different point, or in a different thread."
        shown = [(old, current) for _, old, current in differences]
        constants = find_differences(closest.constants, new.constants)
        if constants:  # The hashes of a query's whole plan add nothing to its values.
            differences = [one for one in differences if not one[1].startswith("dict (hash")]
        differences[:0] = [constant for constant in constants if constant[1:] not in shown]
        lines = (
            f"  {name}\n    before: {old}\n    now:    {current}"
            for name, old, current in differences
        )
        return "\n".join([f"It tries to {request.action} with these differences:", *lines])
