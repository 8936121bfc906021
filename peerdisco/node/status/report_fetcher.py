"""Fetches the reports of other nodes (`reports.py`) for the web UI, only while a page is open.

Each request runs in the background, and its response is cached for all viewers. A caller chooses
how long it waits, so a slow node cannot block a page. A late response serves the next caller.
"""

import asyncio
import contextlib
import logging
import math
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, cast

import msgspec

from peerdisco.node.peers import Peers
from peerdisco.node.status import history, reports
from peerdisco.node.status.agreement import Comparison
from peerdisco.node.status.facts import name_of
from peerdisco.node.status.history import Samples, SamplesWanted, Sum
from peerdisco.node.status.reports import MembershipView
from peerdisco_common.background import Spawn, background, loop_time, set_within
from peerdisco_common.bounded import BoundedDict
from peerdisco_common.codec import BadMessage, decode, encode
from peerdisco_common.rest.activity import Agreement, History, NodeActivity, NodeLog
from peerdisco_gossip import Member, Membership, MemberState

logger = logging.getLogger(__name__)


CALL_TIMEOUT_S = 3.0
CALLS_MAX = 8
"""The maximum number of nodes that are asked for their usage samples at the same time."""
ROUND_TIMEOUT_S = 10.0
CACHED_REQUESTS_MAX = 64
FRESH_S = 0.4
OUTDATED_S = 6.0
"""A response that has been stale for this long is no longer shown in place of a new one."""
AGREEMENT_FRESH_S = 4.0
SAMPLE_DELAY = 0.2
"""The fraction of a step to wait until all nodes have taken their sample."""
NODES_PER_STEP = 70
STEPS_PER_ROUND_MAX = 3
"""A large cluster is polled less often, but often enough that idle connections stay open."""

SILENT = "it has not responded yet"


class _CachedRequest(msgspec.Struct):
    """A cached report from other nodes, such as a node's activity, log or usage history.

    Attributes:
        due_at: When the response becomes stale, by the event loop's clock.
        renewed: While a new response is being fetched, the event that signals its arrival.
        total: For a usage history, the sum of the samples that have arrived so far.
    """

    response: Any = None
    due_at: float = -math.inf
    renewed: asyncio.Event | None = None
    total: Sum = msgspec.field(default_factory=Sum)


class ReportFetcher:
    """Fetches and caches the activity, logs and usage history of other nodes for the web UI.

    Each method waits for at most `wait_s` seconds. If a node's report is unavailable, the method
    returns a string that says why.
    """

    def __init__(
        self,
        me: str,
        peers: Peers,
        membership: Membership,
        wall_time: Callable[[], float],
        own_view: Callable[[], MembershipView],
        name_of: Callable[[str], str],
    ) -> None:
        self._peers = peers
        self._membership = membership
        self._wall_time = wall_time
        self._own_view = own_view
        self._comparison = Comparison(me, name_of)
        self._requests: BoundedDict[tuple[str, str], _CachedRequest] = BoundedDict(
            CACHED_REQUESTS_MAX
        )
        self._spawn: Spawn | None = None

    async def run(self) -> None:
        """Allow reports to be fetched from other nodes in the background, until cancelled."""
        try:
            async with background() as self._spawn:
                await asyncio.Event().wait()
        finally:
            self._spawn = None

    async def activity(self, node: str, wait_s: float) -> NodeActivity | str:
        return await self._fetch_report(node, reports.ACTIVITY, NodeActivity, wait_s)

    async def log(self, node: str, wait_s: float) -> NodeLog | str:
        return await self._fetch_report(node, reports.LOG, NodeLog, wait_s)

    async def history(self, node: str, wait_s: float) -> History:
        """Return a node's resource usage in the last hour, or the cluster's if `node` is ""."""
        request = self._find_request(reports.SAMPLES, node)
        collect = partial(self._collect_samples, node, request.total)
        return await self._get_cached(request, collect, wait_s) or History(step_s=history.STEP_S)

    async def agreement(self, wait_s: float) -> Agreement:
        """Report whether a few other nodes see the same members and storage nodes as this node."""
        request = self._find_request(reports.MEMBERSHIP_VIEW, "")
        return await self._get_cached(request, self._compare_views, wait_s) or Agreement()

    def _find_request(self, method: str, node: str) -> _CachedRequest:
        request = self._requests.use((method, node))
        if request is None:
            request = self._requests[method, node] = _CachedRequest()
        return request

    async def _get_cached[T](
        self, request: _CachedRequest, ask: Callable[[], Awaitable[tuple[T, float]]], wait_s: float
    ) -> T | None:
        """Return the cached response to a request, and renew the response if it is stale.

        `ask` returns a new response, and the seconds for which that response stays fresh.
        """

        async def renew(done: asyncio.Event) -> None:
            try:
                request.response, fresh_s = await ask()
                request.due_at = loop_time() + fresh_s
            except Exception:  # A fault in a page must never stop the node.
                logger.exception("lookout_failed")
            finally:
                request.renewed = None
                done.set()

        if request.renewed is None and loop_time() >= request.due_at and self._spawn is not None:
            if loop_time() >= request.due_at + OUTDATED_S:
                request.response = None
            request.renewed = asyncio.Event()
            self._spawn(renew(request.renewed))
        if request.renewed is not None:
            await set_within(request.renewed, wait_s)
        return cast("T | None", request.response)

    async def _fetch_report[T](
        self, node: str, method: str, kind: type[T], wait_s: float
    ) -> T | str:
        async def ask() -> tuple[T | str, float]:
            read = partial(msgspec.msgpack.decode, type=kind)
            return await self._call(node, method, b"", read), FRESH_S

        return await self._get_cached(self._find_request(method, node), ask, wait_s) or SILENT

    async def _call[T](
        self, node: str, method: str, body: bytes, read: Callable[[bytes], T]
    ) -> T | str:
        try:
            return read(await self._peers.call(node, method, body, timeout=CALL_TIMEOUT_S))
        except BadMessage, msgspec.DecodeError:
            return "its response cannot be decoded"
        except OSError:
            return "it does not respond"

    async def _collect_samples(self, node: str, total: Sum) -> tuple[History, float]:
        """Fetch new resource usage samples from a node or the cluster, and add them to `total`.

        Returns the usage history, and the seconds until more samples should be fetched.
        """
        step_s = history.STEP_S
        until = math.floor(self._wall_time() / step_s - SAMPLE_DELAY)
        total.keep(until)
        members = [member for member in self._membership.members() if node in ("", member.id)]
        waiting = [member.id for member in members if member.state < MemberState.DEAD]
        steps = min(len(waiting) // NODES_PER_STEP + 1, STEPS_PER_ROUND_MAX)
        heard: set[str] = set()

        async def poll_waiting_nodes() -> None:
            while waiting:
                peer = waiting.pop()
                wanted = encode(SamplesWanted(total.reached(peer, until), until, self._wall_time()))
                response = await self._call(
                    peer, reports.SAMPLES, wanted, partial(decode, kind=Samples)
                )
                if isinstance(response, Samples):
                    total.add(peer, response.samples)
                    heard.add(peer)

        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(ROUND_TIMEOUT_S), asyncio.TaskGroup() as group:
                for _ in range(min(CALLS_MAX, len(waiting))):
                    group.create_task(poll_waiting_nodes())
        silent = [member for member in members if member.id not in heard]
        found = History(
            step_s=step_s,
            until=until * step_s,
            points=total.points(),
            missing=tuple(sorted(map(name_of, filter(_is_expected, silent)))),
        )
        return found, (until + steps + SAMPLE_DELAY) * step_s - self._wall_time()

    async def _compare_views(self) -> tuple[Agreement, float]:
        others = self._comparison.choose_peers(self._own_view())
        read = partial(decode, kind=MembershipView)
        async with asyncio.TaskGroup() as group:
            calls = {
                peer: group.create_task(self._call(peer, reports.MEMBERSHIP_VIEW, b"", read))
                for peer in others
            }
        views = {peer: call.result() for peer, call in calls.items()}
        now = loop_time()
        return self._comparison.judge(self._own_view(), views, now), AGREEMENT_FRESH_S


def _is_expected(member: Member) -> bool:
    """Return True if a member should be contributing samples to the cluster's usage history."""
    if member.is_ephemeral:
        return member.state < MemberState.DEAD
    return member.state is not MemberState.LEFT or member.back_by is not None
