"""The node's side of a conversation with a worker: frames in, replies out. Pure.

Each request has one reply, in order; what ends the conversation has none. An INPUT that has nothing
to report is answered when there is something: `Inputs` may still grow while the worker runs.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from peerdisco.foreign.frames import Frame, encode_frame, payload_of, text_of
from peerdisco.limits import OverLimit, check_label, check_outputs

VERSION = "1.1"
SHOWN_CHARACTERS = 200
TEXTS = ("MSG", "ERROR", "FATAL")
"""Messages whose payload is a string for people."""
MESSAGES_PROMPT_MAX = 5
"""In a second; the reply to each further MSG is delayed."""
MESSAGES_FATAL = 10
DELAY_S = 0.2
MESSAGES_PER_INPUT = 3
"""Not counted, for each input after the first. Disco lists a directory where we list its files, so
a worker that tells of each input says more here."""


class WorkerError(Exception):
    """The worker gave up on its task; another attempt may succeed."""


class WorkerFatal(Exception):
    """The worker says, or shows, that no attempt can succeed."""


@dataclass(frozen=True, slots=True)
class ForeignInput:
    """An input as workers see it: one label, and the URLs of its replicas."""

    label: int
    urls: tuple[str, ...]


@dataclass(slots=True)
class Inputs:
    """The inputs of a task.

    Attributes:
        known: In the order of their ids.
        complete: Whether no more will come.
    """

    known: list[ForeignInput] = field(default_factory=list)
    complete: bool = True


@dataclass(frozen=True, slots=True)
class ForeignOutput:
    """What a worker says that it has written; `frame` is the number of the frame that says so."""

    label: int
    location: str
    size: int
    frame: int

    def invalid(self, reason: object) -> WorkerError:
        """The error of a worker whose output is not what it said."""
        return WorkerError(f"invalid_output in frame {self.frame} of the worker (OUTPUT): {reason}")


class Conversation:
    """Answers one worker.

    Args:
        task: The payload of the reply to TASK.
        inputs: Those of the task.
        told: Called with messages of the worker for users.
        wrote: Gets each output. What it raises as ValueError is the worker's error.

    Attributes:
        pid: The worker's process, once it has introduced itself.
        done: Whether the worker has finished its task.
    """

    def __init__(
        self,
        task: Mapping[str, object],
        inputs: Inputs,
        told: Callable[[str], object],
        wrote: Callable[[ForeignOutput], object],
    ) -> None:
        self._task = task
        self._inputs = inputs
        self._told = told
        self._wrote = wrote
        self._failed: dict[tuple[int, int], int] = {}
        """When each replica failed last, by the number of the frame."""
        self._waiting: set[int] | None = None
        """The ids that a withheld reply shall leave out."""
        self._outputs = 0
        self._uncounted = 0
        self._message_times: deque[float] = deque()
        """Of the last second."""
        self.pid = 0
        self.done = False

    @property
    def is_waiting(self) -> bool:
        """Whether a reply is withheld."""
        return self._waiting is not None

    def answer(self, frame: Frame) -> bytes:
        """The reply to a frame; empty when there is none, or none yet.

        Raises WorkerError and WorkerFatal.
        """
        handlers: dict[str, Callable[[Frame, Any], bytes]] = {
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
            payload = text_of(frame) if frame.name in TEXTS else payload_of(frame)
        except ValueError as error:
            raise _fatal(frame, str(error)) from None
        if frame.name in TEXTS and not isinstance(payload, str):
            raise _invalid(frame, '"a string"')
        return handler(frame, payload)

    def delay_s(self, frame: Frame, now: float) -> float:
        """How long the reply to a frame that came now must wait. Raises WorkerFatal for a flood."""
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
                f"{MESSAGES_PROMPT_MAX} times a second"
            )
        return DELAY_S if len(times) > MESSAGES_PROMPT_MAX else 0.0

    def release(self) -> bytes:
        """The reply that was withheld, if there is something to report now."""
        return b"" if self._waiting is None else self._report(self._waiting)

    def _on_worker(self, frame: Frame, payload: Any) -> bytes:
        given = payload if isinstance(payload, dict) else {}
        if "version" not in given:
            raise _fatal(frame, "No worker version received")
        if given["version"] != VERSION:
            raise _fatal(frame, f"Invalid worker version: {given['version']}; use {VERSION!r}")
        if not _is_natural(given.get("pid")):
            raise _invalid(frame, '{"version":"1.1","pid":123}')
        self.pid = given["pid"]
        return _OK

    def _on_task(self, frame: Frame, payload: Any) -> bytes:
        del frame, payload
        return encode_frame("TASK", self._task)

    def _on_input(self, frame: Frame, payload: Any) -> bytes:
        match payload:
            case "":
                return self._report(set())
            case ["exclude", [*ids]] if all(map(_is_natural, ids)):
                return self._report(set(ids))
            case ["include", [*ids]] if all(map(_is_natural, ids)):
                return self._listed(ids)
        raise _invalid(frame, '"", ["include",[0]] or ["exclude",[0]]')

    def _report(self, excluded: set[int]) -> bytes:
        ids = [id_ for id_ in range(len(self._inputs.known)) if id_ not in excluded]
        if not ids and not self._inputs.complete:
            self._waiting = excluded
            return b""
        self._waiting = None
        return self._listed(ids)

    def _listed(self, ids: list[int]) -> bytes:
        flag = "done" if self._inputs.complete else "more"
        return encode_frame("INPUT", [flag, [self._described(id_) for id_ in ids]])

    def _described(self, id_: int) -> list[object]:
        label = self._inputs.known[id_].label if id_ < len(self._inputs.known) else 0
        return [id_, "ok", label, self._replicas(id_)]

    def _replicas(self, id_: int) -> list[tuple[int, str]]:
        """Those first that have not failed, or not lately."""
        known = self._inputs.known
        replicas = enumerate(known[id_].urls if id_ < len(known) else ())
        return sorted(replicas, key=lambda one: self._failed.get((id_, one[0]), 0))

    def _on_input_error(self, frame: Frame, payload: Any) -> bytes:
        match payload:
            case [id_, [*failed]] if all(map(_is_natural, [id_, *failed])):
                self._failed.update({(id_, replica): frame.number for replica in failed})
                others = [one for one in self._replicas(id_) if one[0] not in failed]
                return encode_frame("RETRY", others) if others else encode_frame("FAIL")
        raise _invalid(frame, "[0,[0]]: the id of an input, and those of its replicas that failed")

    def _on_message(self, frame: Frame, payload: Any) -> bytes:
        del frame
        self._told(payload)
        return _OK

    def _on_output(self, frame: Frame, payload: Any) -> bytes:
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
                    self._wrote(output)
                except ValueError as error:
                    raise output.invalid(error) from None
                return _OK
        raise _invalid(frame, '[0,"path",123]: label, location and size')

    def _on_done(self, frame: Frame, payload: Any) -> bytes:
        del frame, payload
        self.done = True
        return b""

    def _on_error(self, frame: Frame, payload: Any) -> bytes:
        del frame
        raise WorkerError(payload)

    def _on_fatal(self, frame: Frame, payload: Any) -> bytes:
        del frame
        raise WorkerFatal(payload)


_OK = encode_frame("OK", "ok")


def _is_natural(value: object) -> bool:
    return isinstance(value, int) and not isinstance(value, bool) and value >= 0


def _fatal(frame: Frame, reason: str) -> WorkerFatal:
    shown = frame.payload[:SHOWN_CHARACTERS].decode(errors="backslashreplace")
    named = f"frame {frame.number} of the worker ({frame.name})"
    return WorkerFatal(f"{named} is invalid: {reason}; got {shown}")


def _invalid(frame: Frame, expected: str) -> WorkerFatal:
    return _fatal(frame, f"Invalid message body: the payload must be {expected}")
