"""`SupervisedJournal`: reports a program's steps to `peerdisco simulate program`.

The program waits for the reply to each report, so a fault strikes exactly at that step.
"""

import os
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from peerdisco import jobpack
from peerdisco.client.resolve import VARIABLE
from peerdisco.client.runs.advice import find_program_frames
from peerdisco.client.runs.journal import Journal
from peerdisco.client.simulating import Event, EventKind, report
from peerdisco.client.steps.current import Attempt, Parts
from peerdisco.spec.writing.written_output import shown
from peerdisco_common.addresses import format_address


class SupervisedJournal(Journal):
    """A journal that pauses the program before each job, after each write, and at its end."""

    def __init__(self, attempt: Attempt) -> None:
        self._writes: dict[str, Event] = {}
        """The event to report when the program sees the end of a job that writes a table."""
        super().__init__(attempt)
        # The node that receives a job usually coordinates it. With another node as the first
        # choice, the program can outlive the coordinators and the workers of its jobs.
        own, *others = self._log.cluster.session.addresses
        os.environ[VARIABLE] = ",".join(map(format_address, (*others, own)))

    def send_pack[T](self, pack: bytes, send: Callable[[], T]) -> T:
        spec = jobpack.parse(pack, python=None).spec
        table = shown(spec.output) or (spec.output_change and spec.output_change.database_table)
        if table:
            self._writes[spec.name] = self._describe("written", f"write {table}")
        _pause(self._describe("submit", spec.name.partition("@")[0], spec.name))
        return super().send_pack(pack, send)

    def note_ended(self, job: str, *, is_visible: bool = True) -> None:
        super().note_ended(job, is_visible=is_visible)
        if event := self._writes.pop(job, None):
            _pause(event)

    def note_saved(self, target: str) -> None:
        self._pause_after(f"write {shown(target)}")

    def change_tag[T](
        self, action: str, tag: str, describe: Callable[[], Parts], perform: Callable[[str], T]
    ) -> T:
        result = super().change_tag(action, tag, describe, perform)
        self._pause_after(action)
        return result

    def call_once[T](
        self, function: Callable[..., T], arguments: Sequence[Any], keywords: Mapping[str, Any]
    ) -> T:
        result = super().call_once(function, arguments, keywords)
        self._pause_after(f"call {getattr(function, '__name__', 'a function')} once")
        return result

    def check_complete(self) -> None:
        super().check_complete()
        _pause(Event("end"))

    def _pause_after(self, action: str) -> None:
        if not self.is_in_step:
            _pause(self._describe("written", action))

    def _describe(self, kind: EventKind, subject: str, job: str = "") -> Event:
        folder = self._attempt.folder
        stack = tuple(
            f"{os.path.relpath(frame.f_code.co_filename, folder)}:{line}"
            for frame, line in find_program_frames(folder)
        )
        return Event(kind, subject, job, stack)


def _pause(event: Event) -> None:
    """Wait for the supervisor, and end the program without any cleanup if it says so."""
    if objection := report(event):
        os.write(2, f"peerdisco: {objection}\n".encode())
        os._exit(1)
