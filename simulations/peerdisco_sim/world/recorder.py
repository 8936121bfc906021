"""Records the events of a run in order, for the timeline and the checkers.

Append-only, in virtual time. Network messages are not recorded here (`timeline/watch.py` samples
those), only important events: faults, elections, changes of members, phases of jobs, operations and
violations.
"""

import contextlib
import logging
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

from peerdisco_sim.world.world import World

EVENTS_MAX = 2_000_000
type Data = dict[str, float | int | str | bool]


@dataclass(frozen=True, slots=True)
class TimedEvent:
    """One recorded event of a run.

    Attributes:
        at: Virtual second, from the world's beginning.
        node: Name of the machine; empty for the world.
        kind: A short stable word: `fault`, `phase`, `boot`, `ready`, `down`, `member`, `leader`,
            `job`, `operation`, `violation`, ...
        detail: One human-readable line.
        data: The detail in machine-readable form.
    """

    at: float
    node: str
    kind: str
    detail: str
    data: Data = field(default_factory=dict)


class Recorder:
    """An append-only list of events with subscribers."""

    def __init__(self, now: Callable[[], float]) -> None:
        self.events: list[TimedEvent] = []
        self.closed = False
        self._now = now
        self._subscribers: list[Callable[[TimedEvent], None]] = []

    def note(self, kind: str, detail: str, node: str = "", /, **data: float | str | bool) -> None:
        """Record one event now, unless the run is over."""
        if self.closed:
            return
        assert len(self.events) < EVENTS_MAX, "a recorder is full; something repeats forever"
        event = TimedEvent(self._now(), node, kind, detail, data)
        self.events.append(event)
        for subscriber in self._subscribers:
            subscriber(event)

    def subscribe(self, callback: Callable[[TimedEvent], None]) -> None:
        """Register a callback that receives each new event."""
        self._subscribers.append(callback)


class _RecordingHandler(logging.Handler):
    """Records each log record as an event of kind `log`, with the name of its machine."""

    def __init__(self, world: World, recorder: Recorder, level: int) -> None:
        super().__init__(level)
        self._world = world
        self._recorder = recorder

    def emit(self, record: logging.LogRecord) -> None:
        current = self._world.current
        detail = record.getMessage()
        if record.exc_info and record.exc_info[1] is not None:
            error = record.exc_info[1]
            detail = f"{detail}: {type(error).__name__}: {error}"
        node = "" if current is None else current.name
        self._recorder.note("log", detail, node, level=record.levelname, logger=record.name)


@contextlib.contextmanager
def record_logs(world: World, recorder: Recorder, level: int) -> Iterator[None]:
    """Record log messages of `level` and above as events, instead of writing them anywhere."""
    root = logging.getLogger()
    before = root.level
    handlers = root.handlers
    root.handlers = [_RecordingHandler(world, recorder, level)]
    root.setLevel(level)
    try:
        yield
    finally:
        root.handlers = handlers
        root.setLevel(before)
