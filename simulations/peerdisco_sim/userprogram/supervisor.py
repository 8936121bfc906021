"""`Supervisor`: decides what a trial's processes may reach, and pauses them at their steps.

The processes use `peerdisco/client/simulating.py`. This protects against accidents, and is no
sandbox: code that does not use peerdisco's client never asks.
"""

import contextlib
import queue
import secrets
import socket
import threading
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

import msgspec

from peerdisco.client.simulating import SOCKET_PREFIX, Event, normalize_location
from peerdisco.client.table_ids import is_within

WAITING_MAX = 1024
"""How many processes can wait for a reply. A further process receives an error."""
EVENT_BYTES_MAX = 1 << 20
EVENT_S_MAX = 10.0


@dataclass(frozen=True)
class Pause:
    """A process that has reported an event, and waits for the reply."""

    event: Event
    connection: socket.socket

    def release(self, objection: str = "") -> None:
        """Let the process continue, unless it has been killed in the meantime."""
        with self.connection, contextlib.suppress(OSError):
            self.connection.sendall(msgspec.json.encode(objection) + b"\n")


class Supervisor:
    """Serves the events of one trial in a thread, until it is closed.

    Attributes:
        variable: The value of `PEERDISCO_SIMULATING` with which processes find the supervisor.
        addresses: The nodes to which clients may connect.
        is_pausing: Whether steps wait for `next_pause`. Otherwise they continue at once.
        refusals: The messages of all refusals, since a program may catch the errors.
        writes: The locations outside the cluster to which writes were allowed while pausing.
    """

    def __init__(self, root: Path, allowed: Sequence[str]) -> None:
        name = f"peerdisco-{secrets.token_hex(16)}"
        self.variable = SOCKET_PREFIX + name
        self.addresses: Sequence[str] = ()
        self.is_pausing = False
        self.refusals: set[str] = set()
        self.writes: set[str] = set()
        self._allowed = [
            place if place.startswith("secret:") else normalize_location(place)
            for place in map(str, (root, *allowed))
        ]
        self._pauses: queue.Queue[Pause] = queue.Queue(WAITING_MAX)
        self._listener = socket.socket(socket.AF_UNIX)
        self._listener.bind(f"\0{name}")
        self._listener.listen(WAITING_MAX)
        self._thread = threading.Thread(target=self._serve, name="supervisor", daemon=True)
        self._thread.start()

    def next_pause(self, wait_s: float) -> Pause | None:
        """Return the next process that waits at a step. The caller must release it."""
        try:
            return self._pauses.get(timeout=wait_s)
        except queue.Empty:
            return None

    def close(self) -> None:
        """Stop serving. Any remaining process is refused everything from now on."""
        self._listener.shutdown(socket.SHUT_RDWR)
        self._thread.join(2 * EVENT_S_MAX)
        self._listener.close()
        while pause := self.next_pause(0):
            pause.connection.close()

    def _serve(self) -> None:
        while True:
            try:
                connection, _ = self._listener.accept()
            except OSError:
                return
            try:
                connection.settimeout(EVENT_S_MAX)
                with connection.makefile("rb") as file:
                    event = msgspec.json.decode(file.readline(EVENT_BYTES_MAX), type=Event)
                self._answer(Pause(event, connection))
            except OSError, msgspec.DecodeError, queue.Full:
                connection.close()

    def _answer(self, pause: Pause) -> None:
        event = pause.event
        if refusal := self._find_refusal(event):
            self.refusals.add(refusal)
        elif self.is_pausing and event.kind == "write":
            self.writes.add(event.subject)
        elif self.is_pausing and event.kind != "connect":
            self._pauses.put_nowait(pause)
            return
        pause.release(refusal)

    def _find_refusal(self, event: Event) -> str:
        subject = event.subject
        if event.kind == "connect" and subject not in self.addresses:
            return (
                f"the simulation has refused a connection to {subject}, which is not its temporary "
                "cluster. Remove peer= from the program, and do not set PEERDISCO in it: a run "
                "finds its own cluster"
            )
        is_allowed = any(is_within(subject, place) for place in self._allowed)
        if event.kind == "write" and (not is_allowed or ".." in subject.split("/")):
            return (
                f"the simulation has refused a write to {subject}. Write to a tag or below "
                f"{{shared}} instead. If that place holds only test data, pass --allow-write "
                f"{subject}"
            )
        return ""
