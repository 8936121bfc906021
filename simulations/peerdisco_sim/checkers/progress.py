"""Checks that the repaired nodes serve clients at a minimum rate during recovery.

See rule N6 in `simulations/RULES.md`.

Most workloads stop when the fault phase ends, so this checker has its own client. The client
uploads a blob, appends it to a tag and reads the tag, at each repaired node in turn.
"""

import asyncio

import msgspec

from peerdisco_common.rest.messages import Append, BlobView, TagView
from peerdisco_sim.run.arena import Checker, Phase
from peerdisco_sim.run.client import ClientError
from peerdisco_sim.world.recorder import TimedEvent

CLIENT = "client-calm"
TAG = "tags/sim:calm"
ROUNDS = 12

ROUNDS_TIMEOUT_S = 60.0
"""The time limit for all rounds of requests, counted from the start of the recovery phase."""

ATTEMPT_TIMEOUT_S = 5.0
PAUSE_S = 0.2


class ProgressChecker(Checker):
    """Checks that the repaired nodes serve uploads, appends and reads within a time limit.

    See rule N6.
    """

    def begin(self) -> None:
        self._done = 0
        self._last_error = ""
        if self._arena.schedule.heal:
            self._arena.recorder.subscribe(self._on_event)

    def waiting_for(self) -> str:
        """Describe the client's progress, or return "" once it has completed all rounds."""
        if self._done >= ROUNDS or not self._arena.schedule.heal:
            return ""
        return f"N6: a client has done {self._done} of {ROUNDS} rounds. {self._last_error}"

    def _on_event(self, event: TimedEvent) -> None:
        if event.kind == "phase" and event.detail == Phase.RECOVERY:
            # Deferred: the core is about to be healed.
            self._arena.world.after(0.0, self._begin)

    def _begin(self) -> None:
        self._arena.spawn(self._run_rounds, CLIENT)
        self._arena.world.after(ROUNDS_TIMEOUT_S, self._judge)

    def _judge(self) -> None:
        if wrong := self.waiting_for():
            self._arena.fail(
                "N6 clients make no progress", f"after {ROUNDS_TIMEOUT_S:.0f} s: {wrong}"
            )

    async def _run_rounds(self) -> None:
        core = self._arena.core
        number = 0
        while self._done < ROUNDS:
            number += 1
            try:
                await self._run_round(core[number % len(core)], number)
            except ClientError as error:
                self._last_error = str(error)
                await asyncio.sleep(PAUSE_S)
            else:
                self._done += 1

    async def _run_round(self, node: str, number: int) -> None:
        blob = await self._call(node, "POST", "blobs", BlobView, f"calm {number}".encode())
        entry = Append(urls=((blob.url,),), session="calm", sequence=number)
        await self._call(node, "POST", TAG, TagView, msgspec.json.encode(entry))
        tag = await self._call(node, "GET", TAG, TagView)
        if (blob.url,) not in tag.urls:
            self._arena.fail("B5 own write unread", f"{TAG} without {blob.url}", node)

    async def _call[T](
        self, node: str, method: str, path: str, response_type: type[T], body: bytes = b""
    ) -> T:
        client = self._arena.client(CLIENT)
        headers = {"Content-Type": "application/json"} if path == TAG else {}
        response = await client.attempt(
            node, method, f"/api/v1/{path}", body=body, headers=headers, timeout_s=ATTEMPT_TIMEOUT_S
        )
        return msgspec.json.decode(response.body, type=response_type)
