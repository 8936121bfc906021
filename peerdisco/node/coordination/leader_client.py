"""`LeaderClient`: finds the leader of a job's group, and sends requests to it.

Each round tries the last known leader and then the other voters, following redirects. After a
failed round, the client reads the job record, which may list new voters or say that the job is
over. Rounds are repeated with backoff until a deadline.

A job is *lost* if most of its voters were removed from the cluster or have been down for
`voters_lost_s`. Requests for a lost job fail without waiting for the deadline.
"""

import asyncio
import logging
from collections.abc import Callable, Sequence

import msgspec

from peerdisco.node.coordination.calls import HEARTBEAT, KILL, unpack_body
from peerdisco.node.coordination.catalog.job_records import PREFIX, JobRecords
from peerdisco.node.coordination.errors import (
    JobLost,
    JobOver,
    JobRefused,
    JobUnreachable,
    NoSuchJob,
)
from peerdisco.node.coordination.ports import STORAGE_ERRORS, Ports
from peerdisco.node.coordination.scheduling.config import CoordinationConfig
from peerdisco.node.coordination.state.messages import (
    Heartbeat,
    HeartbeatResponse,
    JobRequest,
    Response,
    ResponseCode,
)
from peerdisco.node.coordination.state.record_messages import RecordState
from peerdisco_common.background import loop_time
from peerdisco_common.codec import BadMessage, decode, encode
from peerdisco_dht.calls import Method

logger = logging.getLogger(__name__)

HOPS_MAX = 3
"""The maximum number of redirects that one round follows."""


class Route(msgspec.Struct):
    """The last known leader and voters of a job's Raft group.

    If the leader has refused a request, the route also records its reason.
    """

    leader: str = ""
    voters: tuple[str, ...] = ()
    reason: str = ""

    def targets(self) -> list[str]:
        """Return the nodes to try, starting with the leader."""
        return [node for node in dict.fromkeys((self.leader, *self.voters)) if node]


class LeaderClient:
    """Calls the coordinators of jobs, and updates the caller's `Route` from the responses."""

    def __init__(self, ports: Ports, config: CoordinationConfig) -> None:
        self._ports = ports
        self._config = config
        self._job_records = JobRecords(ports.registers, config.wire)
        self._started_at = loop_time()

    async def call[J: JobRequest, A](
        self,
        method: Method[J, A],
        request: J,
        route: Route | None = None,
        *,
        timeout_s: float = 0.0,
        call_timeout_s: float = 0.0,
    ) -> A:
        """Call a method of a job's coordinator, and return its response.

        The nodes in `route` are tried first. Without a route, the voters come from the job record.
        `timeout_s` limits all attempts together, and defaults to `ask_timeout_s`. `call_timeout_s`
        limits each attempt, and defaults to half of `timeout_s` to leave time for a failover.

        Raises:
            JobOver: The job has ended and is archived.
            NoSuchJob: The job has no record, or was purged.
            JobLost: Most of the job's voters are lost.
            JobRefused: The coordinator refused the request.
            JobUnreachable: No response arrived in time. The call may have taken effect.
        """
        body = encode(request)
        timeout_s = timeout_s or self._config.ask_timeout_s
        return await self._call_until_deadline(
            request.job,
            method,
            lambda: body,
            route or Route(),
            timeout_s=timeout_s,
            call_timeout_s=call_timeout_s or timeout_s / 2,
        )

    async def heartbeat(
        self, job: str, request: Callable[[], Heartbeat], route: Route
    ) -> HeartbeatResponse:
        """Send a heartbeat to a job's coordinator, building a new heartbeat for each retry.

        The coordinator ignores a heartbeat whose number it has seen, and a retry's list of running
        attempts must be current.
        """
        return await self._call_until_deadline(
            job,
            HEARTBEAT,
            lambda: encode(request()),
            route,
            timeout_s=self._config.ask_timeout_s,
            call_timeout_s=2 * self._config.commit_timeout_s,
        )

    async def _call_until_deadline[J: JobRequest, A](
        self,
        job: str,
        method: Method[J, A],
        request: Callable[[], bytes],
        route: Route,
        *,
        timeout_s: float,
        call_timeout_s: float,
    ) -> A:
        deadline = loop_time() + timeout_s
        backoff = self._config.backoff()
        while True:
            if not route.voters:
                await self._look_up(job, route)
            body = await self._try_voters(method.name, request, route, call_timeout_s)
            if body is not None:
                return unpack_body(body, method)
            await self._look_up(job, route)
            if loop_time() + backoff.pause_s > deadline or self.is_lost(route.voters):
                raise self.unreachable(job, route, is_kill=method.name == KILL.name)
            await asyncio.sleep(backoff.next())

    def is_lost(self, voters: Sequence[str]) -> bool:
        """Return True if most of these voters were removed, or have been down for too long."""
        return 2 * len(self._find_lost_voters(voters)) > len(voters)

    def _find_lost_voters(self, voters: Sequence[str]) -> list[str]:
        members = self._ports.members
        limit_s = self._config.voters_lost_s
        alive = members.alive()
        absent = [node for node in voters if node not in alive]
        if not absent:
            return []
        # A node that has just started cannot know for how long others have been away.
        knows_absences = loop_time() - self._started_at >= limit_s
        recently_seen = members.recent(limit_s) if knows_absences else absent
        removed = members.removed()
        return [node for node in absent if node in removed or node not in recently_seen]

    def unreachable(self, job: str, route: Route, *, is_kill: bool = False) -> JobUnreachable:
        """Build the error that explains why no coordinator responds, as far as this node knows."""
        if self.is_lost(route.voters):
            if self._ports.is_recovering() and not is_kill:
                # JobLost would end the programs that are waiting for this job.
                return JobUnreachable(f"job {job!r} is waiting for `peerdisco recover` to finish")
            return JobLost(self._describe_loss(job, route.voters))
        if route.reason:
            return JobUnreachable(f"job {job!r}: {route.reason}")
        alive = self._ports.members.alive()
        absent = sum(node not in alive for node in route.voters)
        if not route.voters:
            return JobUnreachable(
                f"cannot look up job {job!r}: too few nodes with its record are reachable; "
                "retry when more are back"
            )
        reason = f"the coordinator of job {job!r} is not responding"
        if 2 * absent >= len(route.voters) > 0:
            reason += (
                f": {absent} of the {len(route.voters)} nodes in its Raft group are down, and the "
                "job is paused until a majority is back; it can be killed or purged when they "
                f"have been down for {self._config.voters_lost_s:.0f} s"
            )
        return JobUnreachable(reason)

    def _describe_loss(self, job: str, voters: Sequence[str]) -> str:
        members = self._ports.members
        lost = self._find_lost_voters(voters)
        remedies = "It continues if they are started again"
        if survivors := [node for node in voters if node in members.alive()]:
            keep = members.name_of(survivors[0])
            remedies += f", or after `peerdisco raft recover {PREFIX}{job} --keep {keep}`"
        return (
            f"job {job!r} is lost: {len(lost)} of the {len(voters)} nodes that hold its log were "
            f"removed or have been down for {self._config.voters_lost_s:.0f} s: "
            f"{', '.join(map(members.name_of, lost))}. {remedies}. "
            f"Otherwise remove it with `peerdisco job purge {job}`"
        )

    async def _try_voters(
        self, method: str, request: Callable[[], bytes], route: Route, timeout_s: float
    ) -> bytes | None:
        """Try each possible leader, and return the first successful response's body, or None."""
        alive = self._ports.members.alive()
        usable = self._ports.members.usable()
        targets = sorted(route.targets(), key=lambda node: (node not in alive, node not in usable))
        hops = 0
        while targets:
            target = targets.pop(0)
            response = await self._call(target, method, request(), timeout_s)
            if response is None:
                continue
            if response.leader == target:
                route.reason = response.reason
            if response.code is ResponseCode.OK:
                route.leader = target
                route.voters = response.voters or route.voters
                return response.body
            if response.code is ResponseCode.REFUSED:
                raise JobRefused(response.reason)
            if response.leader and response.leader != target and hops < HOPS_MAX:
                hops += 1
                route.leader = response.leader
                route.voters = response.voters
                targets = [response.leader, *(node for node in targets if node != response.leader)]
        route.leader = ""
        return None

    async def _call(
        self, target: str, method: str, body: bytes, timeout_s: float
    ) -> Response | None:
        try:
            response = await self._ports.rpc.call(target, method, body, timeout=timeout_s)
            return decode(response, Response)
        except (OSError, BadMessage) as error:
            logger.debug("event=call_failed method=%s node=%s error=%s", method, target, error)
            return None

    async def _look_up(self, job: str, route: Route) -> None:
        """Update the voters from the job record, if it can be read."""
        try:
            record = await self._job_records.read(job)
        except STORAGE_ERRORS as error:
            logger.debug("event=job_record_unreadable job=%s error=%s", job, error)
            return
        if record is None or record.state is RecordState.PURGED:
            raise NoSuchJob(job)
        if record.state is RecordState.DONE:
            raise JobOver(job)
        route.voters = record.voters
