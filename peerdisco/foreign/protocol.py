"""Implements the node's side of the worker protocol, turning frames into responses.

Pure: it does no I/O and reads no clock.

Each request receives one response, in order, except the requests that end the conversation. If an
INPUT request has no new inputs to report, its response is withheld until `WorkerInputs` grows or is
complete.
"""

from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from peerdisco.foreign.frames import WorkerFrame, encode_frame, payload_of, text_of
from peerdisco.spec.limits import OverLimit, check_label, check_outputs

VERSION = "1.1"
SHOWN_CHARACTERS = 200
ERROR_HEAD_CHARACTERS = 120
ERROR_TAIL_CHARACTERS = 300
"""A long error keeps only its head and tail, which together fit a node's limit for task errors."""
TEXT_MESSAGES = ("MSG", "ERROR", "FATAL")
"""Messages whose payload is human-readable text."""
MESSAGES_UNDELAYED_MAX = 5
"""The number of MSG frames per second that are answered without a delay."""
MESSAGES_FATAL = 10
DELAY_S = 0.2
MESSAGES_PER_INPUT = 3
"""Messages exempt from the rate limit, for each input after the first.

Disco lists a directory as one input where we list its files, so a worker that logs each input sends
more messages here.
"""


class WorkerError(Exception):
    """The worker gave up on its task; another attempt may succeed."""


class WorkerFatal(Exception):
    """The worker reported a permanent failure, or violated the protocol."""


@dataclass(frozen=True, slots=True)
class ForeignInput:
    """A task's input in the worker protocol: a label, and the URLs of the replicas."""

    label: int
    urls: tuple[str, ...]


@dataclass(slots=True)
class WorkerInputs:
    """The inputs of a task.

    Attributes:
        known: The inputs so far, in the order of their ids.
        complete: Whether no more inputs will come.
    """

    known: list[ForeignInput] = field(default_factory=list)
    complete: bool = True


@dataclass(frozen=True, slots=True)
class ForeignOutput:
    """An output file that a worker has reported.

    `frame` is the number of the OUTPUT frame that reported it.
    """

    label: int
    location: str
    size: int
    frame: int

    def invalid(self, reason: object) -> WorkerError:
        """Return the error for an output that differs from what the worker reported."""
        return WorkerError(f"invalid_output in frame {self.frame} of the worker (OUTPUT): {reason}")


class Conversation:
    """Responds to the frames of one worker.

    Args:
        task: The payload of the response to TASK.
        report: Called with each message of the worker for users.
        add_output: Called with each output. A ValueError from it becomes a WorkerError.

    Attributes:
        pid: The worker's process id; 0 until it has sent WORKER.
    """

    def __init__(
        self,
        task: Mapping[str, object],
        inputs: WorkerInputs,
        report: Callable[[str], object],
        add_output: Callable[[ForeignOutput], object],
    ) -> None:
        self._task = task
        self._inputs = inputs
        self._report = report
        self._add_output = add_output
        self._failed: dict[tuple[int, int], int] = {}
        """The frame number of each replica's last failure, by input id and replica id."""
        self._waiting: set[int] | None = None
        """The input ids that the withheld response must exclude."""
        self._outputs = 0
        self._uncounted = 0
        self._message_times: deque[float] = deque()
        """Arrival times of the MSG frames of the last second."""
        self.pid = 0
        self.done = False

    @property
    def is_waiting(self) -> bool:
        """Whether the response to an INPUT is being withheld."""
        return self._waiting is not None

    def respond(self, frame: WorkerFrame) -> bytes:
        """Return the encoded response to a frame, or empty bytes if there is none yet.

        Raises WorkerError or WorkerFatal if the worker reports a failure or violates the protocol.
        """
        handlers: dict[str, Callable[[WorkerFrame, Any], bytes]] = {
            "WORKER": self._on_worker,
            "TASK": self._on_task,
            "INPUT": self._on_input,
            "INPUT_ERR": self._on_input_error,
            "MSG": self._on_message,
            "OUTPUT": self._on_output,
            "PING": lambda *_: _OK,
            "DONE": self._on_done,
            "ERROR": self._on_error,
            "FATAL": self._on_fatal,
        }
        handler = handlers.get(frame.name)
        if handler is None:
            raise _fatal(frame, f"Unknown message type '{frame.name}'; use {', '.join(handlers)}")
        try:
            payload = text_of(frame) if frame.name in TEXT_MESSAGES else payload_of(frame)
        except ValueError as error:
            raise _fatal(frame, str(error)) from None
        if frame.name in TEXT_MESSAGES and not isinstance(payload, str):
            raise _invalid(frame, '"a string"')
        return handler(frame, payload)

    def delay_s(self, frame: WorkerFrame, now: float) -> float:
        """Return how many seconds to delay the response to a frame, to rate-limit messages.

        Raises WorkerFatal if the worker floods the node with messages.
        """
        if frame.name != "MSG":
            return 0.0
        if self._uncounted < MESSAGES_PER_INPUT * (len(self._inputs.known) - 1):
            self._uncounted += 1
            return 0.0
        times = self._message_times
        times.append(now)
        while times[0] <= now - 1:
            times.popleft()
        if len(times) >= MESSAGES_FATAL:
            raise WorkerFatal(
                f"Worker is behaving badly: Sent {len(times)} events in a second, ignoring "
                f"replies. The last is frame {frame.number}; send MSG at most "
                f"{MESSAGES_UNDELAYED_MAX} times a second"
            )
        return DELAY_S if len(times) > MESSAGES_UNDELAYED_MAX else 0.0

    def release(self) -> bytes:
        """Return the withheld INPUT response if the inputs have changed, or empty bytes."""
        return b"" if self._waiting is None else self._respond_with_inputs(self._waiting)

    def _on_worker(self, frame: WorkerFrame, payload: Any) -> bytes:
        given = payload if isinstance(payload, dict) else {}
        if "version" not in given:
            raise _fatal(frame, "No worker version received")
        if given["version"] != VERSION:
            raise _fatal(frame, f"Invalid worker version: {given['version']}; use {VERSION!r}")
        if not _is_natural(given.get("pid")):
            raise _invalid(frame, '{"version":"1.1","pid":123}')
        self.pid = given["pid"]
        return _OK

    def _on_task(self, _frame: WorkerFrame, _payload: Any) -> bytes:
        return encode_frame("TASK", self._task)

    def _on_input(self, frame: WorkerFrame, payload: Any) -> bytes:
        match payload:
            case "":
                return self._respond_with_inputs(set())
            case ["exclude", [*ids]] if all(map(_is_natural, ids)):
                return self._respond_with_inputs(set(ids))
            case ["include", [*ids]] if all(map(_is_natural, ids)):
                return self._input_frame(ids)
        raise _invalid(frame, '"", ["include",[0]] or ["exclude",[0]]')

    def _respond_with_inputs(self, excluded: set[int]) -> bytes:
        ids = [id_ for id_ in range(len(self._inputs.known)) if id_ not in excluded]
        if not ids and not self._inputs.complete:
            self._waiting = excluded
            return b""
        self._waiting = None
        return self._input_frame(ids)

    def _input_frame(self, ids: list[int]) -> bytes:
        flag = "done" if self._inputs.complete else "more"
        return encode_frame("INPUT", [flag, [self._input_entry(id_) for id_ in ids]])

    def _input_entry(self, id_: int) -> list[object]:
        label = self._inputs.known[id_].label if id_ < len(self._inputs.known) else 0
        return [id_, "ok", label, self._replicas(id_)]

    def _replicas(self, id_: int) -> list[tuple[int, str]]:
        """List an input's replicas in the order in which to try them.

        Replicas that have never failed come first, followed by those whose failure is oldest.
        """
        known = self._inputs.known
        replicas = enumerate(known[id_].urls if id_ < len(known) else ())
        return sorted(replicas, key=lambda replica: self._failed.get((id_, replica[0]), 0))

    def _on_input_error(self, frame: WorkerFrame, payload: Any) -> bytes:
        match payload:
            case [id_, [*failed]] if all(map(_is_natural, [id_, *failed])):
                self._failed.update({(id_, replica): frame.number for replica in failed})
                others = [entry for entry in self._replicas(id_) if entry[0] not in failed]
                return encode_frame("RETRY", others) if others else encode_frame("FAIL")
        raise _invalid(frame, "[0,[0]]: the id of an input, and those of its replicas that failed")

    def _on_message(self, _frame: WorkerFrame, payload: Any) -> bytes:
        self._report(payload)
        return _OK

    def _on_output(self, frame: WorkerFrame, payload: Any) -> bytes:
        match payload:
            case [int(label), str(location), int(size)] if location and not isinstance(label, bool):
                self._outputs += 1
                try:
                    check_label(label)
                    check_outputs(self._outputs)
                except OverLimit as error:
                    raise _fatal(frame, str(error)) from None
                output = ForeignOutput(label, location, size, frame.number)
                try:
                    self._add_output(output)
                except ValueError as error:
                    raise output.invalid(error) from None
                return _OK
        raise _invalid(frame, '[0,"path",123]: label, location and size')

    def _on_done(self, _frame: WorkerFrame, _payload: Any) -> bytes:
        self.done = True
        return b""

    def _on_error(self, _frame: WorkerFrame, payload: Any) -> bytes:
        raise WorkerError(_shorten(payload))

    def _on_fatal(self, _frame: WorkerFrame, payload: Any) -> bytes:
        raise WorkerFatal(_shorten(payload))


_OK = encode_frame("OK", "ok")


def _shorten(error: str) -> str:
    """Shorten a long error message by removing its middle.

    The end is kept, because a traceback states its cause in the last line.
    """
    head = error[:ERROR_HEAD_CHARACTERS]
    rest = error[ERROR_HEAD_CHARACTERS:]
    if len(rest) <= ERROR_TAIL_CHARACTERS:
        return error
    return f"{head} [...] {rest[-ERROR_TAIL_CHARACTERS:]}"


def _is_natural(value: object) -> bool:
    return isinstance(value, int) and not isinstance(value, bool) and value >= 0


def _fatal(frame: WorkerFrame, reason: str) -> WorkerFatal:
    shown = frame.payload[:SHOWN_CHARACTERS].decode(errors="backslashreplace")
    named = f"frame {frame.number} of the worker ({frame.name})"
    return WorkerFatal(f"{named} is invalid: {reason}; got {shown}")


def _invalid(frame: WorkerFrame, expected: str) -> WorkerFatal:
    return _fatal(frame, f"Invalid message body: the payload must be {expected}")
