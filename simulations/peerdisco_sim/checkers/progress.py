"""Progress: once the core is healed, each of its nodes serves clients at a minimum rate.

Workloads end with the fault phase, so this client puts a blob, adds it to a tag and reads the tag,
at one node of the core after the other.
"""

from __future__ import annotations

import asyncio
from typing import TypeVar

import msgspec

from peerdisco_common.rest.messages import Append, BlobView, TagView
from peerdisco_sim.run.arena import Arena, Phase
from peerdisco_sim.run.client import ClientError
from peerdisco_sim.world.recorder import TimedEvent

T = TypeVar("T")
CLIENT = "client-calm"
TAG = "tags/sim:calm"
ROUNDS = 12

ROUNDS_TIMEOUT_S = 60.0
"""The time for all rounds, counted from when the core is healed."""

ATTEMPT_TIMEOUT_S = 5.0
PAUSE_S = 0.2


class ProgressChecker:
    """Checks the part of N6 that concerns clients."""

    name = "progress"

    def begin(self, arena: Arena) -> None:
        self._arena = arena
        self._done = 0
        self._last_error = ""
        if arena.schedule.heal:
            arena.recorder.subscribe(self._happened)

    def waiting_for(self) -> str:
        """Say how far the client has got; empty once all its rounds are done."""
        if self._done >= ROUNDS or not self._arena.schedule.heal:
            return ""
        return f"N6: a client has done {self._done} of {ROUNDS} rounds. {self._last_error}"

    def at_rest(self) -> None:
        """Nothing to check beyond `waiting_for`."""

    def _happened(self, event: TimedEvent) -> None:
        if event.kind == "phase" and event.detail == Phase.RECOVERY:
            # Deferred: the core is about to be healed.
            self._arena.world.after(0.0, self._begin)

    def _begin(self) -> None:
        self._arena.spawn(self._ask, CLIENT)
        self._arena.world.after(ROUNDS_TIMEOUT_S, self._judge)

    def _judge(self) -> None:
        if wrong := self.waiting_for():
            self._arena.fail(
                "N6 clients make no progress", f"after {ROUNDS_TIMEOUT_S:.0f} s: {wrong}"
            )

    async def _ask(self) -> None:
        core = self._arena.core
        number = 0
        while self._done < ROUNDS:
            number += 1
            try:
                await self._round(core[number % len(core)], number)
            except ClientError as error:
                self._last_error = str(error)
                await asyncio.sleep(PAUSE_S)
            else:
                self._done += 1

    async def _round(self, node: str, number: int) -> None:
        blob = await self._call(node, "POST", "blobs", BlobView, f"calm {number}".encode())
        entry = Append(urls=((blob.url,),), session="calm", sequence=number)
        await self._call(node, "POST", TAG, TagView, msgspec.json.encode(entry))
        tag = await self._call(node, "GET", TAG, TagView)
        if (blob.url,) not in tag.urls:
            self._arena.fail("B5 own write unread", f"{TAG} without {blob.url}", node)

    async def _call(
        self, node: str, method: str, path: str, response_type: type[T], body: bytes = b""
    ) -> T:
        client = self._arena.client(CLIENT)
        headers = {"Content-Type": "application/json"} if path == TAG else {}
        response = await client.attempt(
            node, method, f"/api/v1/{path}", body=body, headers=headers, timeout_s=ATTEMPT_TIMEOUT_S
        )
        return msgspec.json.decode(response.body, type=response_type)
