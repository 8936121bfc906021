"""Fetches other nodes' reports (`reports.py`), only while somebody views a page.

Calls run in the background, shared by all viewers. Each caller says how long it waits; a response
that comes later serves the next caller.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any, TypeVar, cast

import msgspec

from peerdisco.node.peers import NotServed, Peers
from peerdisco.node.status import history, reports
from peerdisco.node.status.agreement import Comparison
from peerdisco.node.status.facts import name_of
from peerdisco.node.status.history import Samples, SamplesWanted, Sum
from peerdisco.node.status.reports import Outlook
from peerdisco_common.background import Spawn, background, set_within
from peerdisco_common.bounded import BoundedDict
from peerdisco_common.codec import BadMessage, decode, encode
from peerdisco_common.rest.activity import Agreement, History, NodeActivity, NodeLog
from peerdisco_gossip import Member, Membership, MemberState

logger = logging.getLogger(__name__)

T = TypeVar("T")

CALL_TIMEOUT_S = 3.0
CALLS_MAX = 8
"""Maximum number of concurrent calls for one sum."""
ROUND_TIMEOUT_S = 10.0
QUESTIONS_MAX = 64
FRESH_S = 0.4
OUTDATED_S = 6.0
"""A response that has been stale for this long is no longer shown in place of a new one."""
AGREEMENT_FRESH_S = 4.0
SAMPLE_DELAY = 0.2
"""The fraction of a step to wait until all nodes have taken their sample."""
NODES_PER_STEP = 70
STEPS_PER_ROUND_MAX = 3
"""The most steps between two rounds in a large cluster: with more, idle connections would close."""

SILENT = "it has not responded yet"
OLDER = "it runs an earlier release, which does not report this"


@dataclass(slots=True)
class _Question:
    """The latest response to one request."""

    response: Any = None
    due_at: float = -math.inf
    asking: asyncio.Event | None = None
    total: Sum = field(default_factory=Sum)


class Lookout:
    """What this node learns from others for its pages. A `str` says why something is missing."""

    def __init__(
        self,
        me: str,
        peers: Peers,
        membership: Membership,
        wall_time: Callable[[], float],
        outlook: Callable[[], Outlook],
        name_of: Callable[[str], str],
    ) -> None:
        self._me = me
        self._peers = peers
        self._membership = membership
        self._wall_time = wall_time
        self._outlook = outlook
        self._comparison = Comparison(me, name_of)
        self._questions: BoundedDict[tuple[str, str], _Question] = BoundedDict(QUESTIONS_MAX)
        self._spawn: Spawn | None = None

    async def run(self) -> None:
        """Own the background calls until cancelled."""
        try:
            async with background() as self._spawn:
                await asyncio.Event().wait()
        finally:
            self._spawn = None

    async def activity(self, node: str, wait_s: float) -> NodeActivity | str:
        return await self._report(node, reports.ACTIVITY, NodeActivity, wait_s)

    async def log(self, node: str, wait_s: float) -> NodeLog | str:
        return await self._report(node, reports.LOG, NodeLog, wait_s)

    async def history(self, node: str, wait_s: float) -> History:
        """The last hour's usage of a node; that of all nodes together if `node` is empty."""
        question = self._question(reports.SAMPLES, node)
        collect = partial(self._collect, node, question.total)
        return await self._latest(question, collect, wait_s) or History(step_s=history.STEP_S)

    async def agreement(self, wait_s: float) -> Agreement:
        """Whether a few other nodes see the cluster as this one does."""
        question = self._question(reports.OUTLOOK, "")
        return await self._latest(question, self._compare, wait_s) or Agreement()

    def _question(self, method: str, node: str) -> _Question:
        question = self._questions.use((method, node))
        if question is None:
            question = self._questions[method, node] = _Question()
        return question

    async def _latest(
        self, question: _Question, ask: Callable[[], Awaitable[tuple[T, float]]], wait_s: float
    ) -> T | None:
        """Return the cached response, renewed if due; `ask` returns a new one and its lifetime."""
        now = asyncio.get_running_loop().time

        async def renew(done: asyncio.Event) -> None:
            try:
                question.response, fresh_s = await ask()
                question.due_at = now() + fresh_s
            except Exception:  # a page must never stop the node
                logger.exception("lookout_failed")
            finally:
                question.asking = None
                done.set()

        if question.asking is None and now() >= question.due_at and self._spawn is not None:
            if now() >= question.due_at + OUTDATED_S:
                question.response = None
            question.asking = asyncio.Event()
            self._spawn(renew(question.asking))
        if question.asking is not None:
            await set_within(question.asking, wait_s)
        return cast("T | None", question.response)

    async def _report(self, node: str, method: str, kind: type[T], wait_s: float) -> T | str:
        async def ask() -> tuple[T | str, float]:
            read = partial(msgspec.msgpack.decode, type=kind)
            return await self._call(node, method, b"", read), FRESH_S

        return await self._latest(self._question(method, node), ask, wait_s) or SILENT

    async def _call(
        self, node: str, method: str, body: bytes, read: Callable[[bytes], T]
    ) -> T | str:
        try:
            return read(await self._peers.call(node, method, body, timeout=CALL_TIMEOUT_S))
        except NotServed:
            return OLDER
        except (BadMessage, msgspec.DecodeError):
            return "its response is not understood"
        except OSError:
            return "it does not respond"

    async def _collect(self, node: str, total: Sum) -> tuple[History, float]:
        """Add the samples that are new since the last round."""
        step_s = history.STEP_S
        until = math.floor(self._wall_time() / step_s - SAMPLE_DELAY)
        total.keep(until)
        members = [one for one in self._membership.members() if node in ("", one.id)]
        waiting = [one.id for one in members if one.state < MemberState.DEAD]
        steps = min(len(waiting) // NODES_PER_STEP + 1, STEPS_PER_ROUND_MAX)
        heard: set[str] = set()

        async def work() -> None:
            while waiting:
                one = waiting.pop()
                wanted = encode(SamplesWanted(total.reached(one, until), until, self._wall_time()))
                got = await self._call(one, reports.SAMPLES, wanted, partial(decode, kind=Samples))
                if isinstance(got, Samples):
                    total.add(one, got.samples)
                    heard.add(one)

        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(ROUND_TIMEOUT_S), asyncio.TaskGroup() as group:
                for _ in range(min(CALLS_MAX, len(waiting))):
                    group.create_task(work())
        missing = _names([one for one in members if one.id not in heard and _is_expected(one)])
        found = History(step_s=step_s, until=until * step_s, points=total.points(), missing=missing)
        return found, (until + steps + SAMPLE_DELAY) * step_s - self._wall_time()

    async def _compare(self) -> tuple[Agreement, float]:
        others = self._comparison.witnesses(self._outlook())
        read = partial(decode, kind=Outlook)
        async with asyncio.TaskGroup() as group:
            calls = {
                one: group.create_task(self._call(one, reports.OUTLOOK, b"", read))
                for one in others
            }
        theirs = {one: call.result() for one, call in calls.items()}
        now = asyncio.get_running_loop().time()
        return self._comparison.judge(self._outlook(), theirs, now), AGREEMENT_FRESH_S


def _is_expected(member: Member) -> bool:
    """Whether a sum is incomplete without this member's samples."""
    if member.is_ephemeral:
        return member.state < MemberState.DEAD
    return member.state is not MemberState.LEFT or member.back_by is not None


def _names(members: Sequence[Member]) -> tuple[str, ...]:
    return tuple(sorted(map(name_of, members)))
