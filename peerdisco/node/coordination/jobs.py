"""`Jobs`: submits, finds and stops jobs by name, regardless of which node coordinates them.

A submission has three steps:

1. The job record is created, which claims the job's name and fixes its first voters.
2. The voters are asked to form the job's Raft group. A large job pack is stored as a blob in
   parallel with these two steps.
3. The job is sent to the group's leader, with its pack if that is small. The submission is
   acknowledged once the leader has committed it.

Every step is idempotent, so a client may retry on any node and still gets the same job. Requests
about a job that has been archived are answered from the archive.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import logging
from collections.abc import Awaitable, Callable, Iterator, Sequence
from functools import partial

import msgspec

from peerdisco.jobpack import PACK_BYTES_MAX
from peerdisco.messages import LOGGED_BYTES_MAX, JobSpec
from peerdisco.node.coordination import calls
from peerdisco.node.coordination.catalog.archive import Archive
from peerdisco.node.coordination.catalog.listing import LIST_MAX, JobList, Listing
from peerdisco.node.coordination.errors import (
    JobLost,
    JobOver,
    JobRefused,
    JobUnreachable,
    NoNodeFits,
    NoSuchJob,
)
from peerdisco.node.coordination.finished_work import FinishedWork
from peerdisco.node.coordination.inputs.resolving import Unresolvable, check_limits
from peerdisco.node.coordination.job_groups import JobGroups
from peerdisco.node.coordination.leader_client import LeaderClient, Route
from peerdisco.node.coordination.output_folders import OutputFolders
from peerdisco.node.coordination.ports import STORAGE_ERRORS, Ports
from peerdisco.node.coordination.scheduling.config import CoordinationConfig
from peerdisco.node.coordination.scheduling.placement import (
    explain_refusal,
    explain_refusal_beside_run,
    find_sole_nodes,
    list_needs,
)
from peerdisco.node.coordination.state.giving_up import abandoned
from peerdisco.node.coordination.state.log_events import JobPhase
from peerdisco.node.coordination.state.messages import (
    ArchivedJob,
    Form,
    JobHandle,
    JobRecord,
    JobRequest,
    JobStatus,
    Kill,
    Over,
    RecordState,
    ResponseCode,
    Start,
    StatusRequest,
)
from peerdisco.node.coordination.voters import choose_voters
from peerdisco.node.output_cache.names import resume_tag
from peerdisco.spec.run_logs import journal_tag, output_tag
from peerdisco.spec.variables import MissingSecret
from peerdisco.spec.wire_versions import (
    Feature,
    common_wire,
    outputs_wire,
    supporting_nodes,
    supports,
    wire_of_new_job,
)
from peerdisco_common.background import Spawn, background, both, each, outliving
from peerdisco_common.codec import BadMessage
from peerdisco_common.rest.space import PURGES_MAX
from peerdisco_common.urls import PINNED_INPUTS_TAG

logger = logging.getLogger(__name__)

LOGGED = "log:"
"""The prefix of a pack id if the pack is stored in the job's log and archive, not as a blob."""
LISTED_FROM = 16
"""When purging this many jobs, listing their auxiliary tags is cheaper than looking up each."""


class Jobs:
    """Submits, finds, watches and removes jobs.

    Methods raise NoSuchJob for an unknown name, and JobUnreachable if no responsible node responds.
    They raise its subclass JobLost if no response can be expected later either.
    """

    def __init__(self, ports: Ports, groups: JobGroups, config: CoordinationConfig) -> None:
        self._ports = ports
        self._groups = groups
        self._config = config
        self._leader_client = LeaderClient(ports, config)
        self._job_records = groups.job_records
        self._archive = Archive(ports.blobs, ports.tags, config.records_cached_max)
        self._finished = FinishedWork(ports, self._job_records)
        self.folders = OutputFolders(ports, self._job_records, self._spec_and_pack)
        self.listing = Listing(ports, self._archive, config)
        self._submissions = asyncio.Semaphore(config.submissions_max)
        self._spawn: Spawn | None = None
        self.before_run_purge: Callable[[str], Awaitable[None]] | None = None
        """A hook that is called with a run's name before its purge. An error aborts the purge."""

    async def run(self) -> None:
        """Host the background tasks that must outlive individual requests, until cancelled."""
        async with background() as spawn:
            self._spawn = spawn
            self.folders.serve(spawn)
            await self.listing.run()

    # Submission.

    def default_failed_inputs(self) -> float:
        """Return the fraction of inputs that may fail in a job that does not set this option."""
        return self._config.job.max_failed_inputs

    async def submit(self, pack: bytes) -> JobHandle:
        """Submit a job pack, and return once the job is committed in its Raft group.

        With three or more voters, the job then survives the failure of any one node.

        Raises JobRefused if the pack is invalid, no node can run the job, or another job has the
        same name. After JobUnreachable, the job may have been accepted, and it is safe to retry.
        """
        try:
            spec = await self._ports.read_spec(pack)
            check_limits(spec.inputs, spec.input_names)
            if spec.run and not supports(common_wire(self._ports.members.wires()), Feature.RUNS):
                raise JobRefused("a run needs peerdisco 0.6.0 on all nodes. Finish the upgrade")
            if self._ports.admit is not None:
                await self._ports.admit(spec)
        except MissingSecret as error:
            raise NoNodeFits(str(error)) from None
        except (ValueError, Unresolvable) as error:
            raise JobRefused(str(error)) from None
        except STORAGE_ERRORS as error:
            raise JobUnreachable(f"cannot check the job's secrets: {error}") from None
        if spec.reuse is not None and spec.reuse.resumed_stages:
            with contextlib.suppress(NoSuchJob, JobUnreachable):  # resume with whatever is stored
                await self._once_kept(spec.reuse.resumes)
        assert self._spawn is not None
        try:
            async with asyncio.timeout(self._config.submit_timeout_s), self._submissions:
                # If the job already has a record, this is a retry. It must not be refused just
                # because the nodes that could run it have left since.
                lack = await self._lack(spec)
                if lack and not await self._job_records.read(spec.name):
                    raise NoNodeFits(lack)
                # Forming the group continues even if this request is cancelled, because a record
                # without a group would never be removed.
                form = partial(self._formed, spec, hashlib.sha256(pack).digest())
                may_log = supports(common_wire(self._ports.members.wires()), Feature.SMALL_JOBS)
                start, record = await both(
                    partial(self._with_pack, spec, pack, may_log=may_log),
                    partial(outliving, self._spawn, form),
                )
                # The record fixes the wire version, which may be too old for a pack in the log.
                if start.logged_pack and not supports(record.wire, Feature.SMALL_JOBS):
                    start = await self._with_pack(spec, pack, may_log=False)
                if record.state is RecordState.DONE:
                    return await self._handle_of_ended(spec.name)
                route = Route(record.voters[0], record.voters)
                await self._leader_client.call(calls.START, start, route)
        except JobOver:
            return await self._handle_of_ended(spec.name)
        except STORAGE_ERRORS as error:
            # The timeout above has no message.
            why = str(error) or f"timed out after {self._config.submit_timeout_s:.0f} s"
            raise JobUnreachable(f"job {spec.name!r} may not have been accepted: {why}") from None
        return JobHandle(spec.name, route.leader, route.voters)

    async def _lack(self, spec: JobSpec) -> str:
        """Return the reason why no node could run some stage, or an empty string.

        Nodes that are down or paused count too, because they may return.
        """
        if not list_needs(spec):
            return ""
        members = self._ports.members
        wires = members.wires()
        nodes = [one for one in members.known() if one not in wires or wires[one][1] >= spec.wire]
        lack = explain_refusal(spec, nodes, members.capacities(), members.name_of)
        return lack or await self._lack_beside_run(spec, nodes)

    async def _lack_beside_run(self, spec: JobSpec, nodes: Sequence[str]) -> str:
        """Explain why a job could not start until its own run has ended, or return ""."""
        members = self._ports.members
        capacities = members.capacities()
        if not spec.parent_run or not (stages := find_sole_nodes(spec, nodes, capacities)):
            return ""
        try:
            run = await self.status(spec.parent_run)
        except NoSuchJob:
            return ""
        for stage, node in stages.items():
            if run.run_need and any(attempt.node == node for attempt in run.running):
                name = members.name_of(node)
                if lack := explain_refusal_beside_run(
                    spec, stage, run.run_need, name, capacities[node]
                ):
                    return lack
        return ""

    async def _with_pack(self, spec: JobSpec, pack: bytes, *, may_log: bool) -> Start:
        """Build the `Start` request: a small pack is included, a large one stored as a blob."""
        blobs = self._ports.blobs
        if may_log and len(pack) < LOGGED_BYTES_MAX:
            return Start(spec.name, spec, LOGGED + await blobs.admit(pack), pack)
        return Start(spec.name, spec, (await blobs.put_bytes(pack, owner=spec.name)).id)

    async def _handle_of_ended(self, name: str) -> JobHandle:
        """Return the handle for a resubmitted job that has already ended.

        Raises JobRefused if the job was purged, or was abandoned before its submission completed.
        """
        try:
            status = (await self.archived(name)).status
        except NoSuchJob:
            raise JobRefused(f"job {name!r} was purged") from None
        if status.error == abandoned():
            raise JobRefused(
                f"job {name!r} was abandoned: its submission took longer than "
                f"{self._config.abandoned_s:.0f} s; submit it again under another name"
            )
        return JobHandle(name)

    async def _formed(self, spec: JobSpec, digest: bytes) -> JobRecord:
        """Create the job record and form the Raft group if necessary, and return the record.

        Only the job's original voters may be asked to form the group. Once a membership change has
        begun, the group has had a leader, and new voters must read the configuration from its log.
        """
        name = spec.name
        async with asyncio.timeout(self._config.submit_timeout_s):
            ours = await self._new_record(spec, digest)
        record = await self._job_records.create(name, ours)
        if record.digest != digest:
            raise JobRefused(f"another job named {name!r} already exists")
        if record.state is RecordState.PURGED:
            raise JobRefused(f"job {name!r} was purged")
        founders = ours.voters if record == ours else await self._job_records.founders(name)
        backoff = self._config.backoff()
        async with asyncio.timeout(self._config.submit_timeout_s):
            while founders and not await self._form(name, founders, record.wire):
                await asyncio.sleep(backoff.next())
                record = await self._job_records.read(name) or record
                founders = await self._job_records.founders(name)
        return record

    async def _new_record(self, spec: JobSpec, digest: bytes) -> JobRecord:
        """Choose a new job's voters and wire version, and return its record.

        Above wire version 1, this waits until a majority of the voters have announced support for
        the version. Otherwise the group might never form, because the first node to start after an
        upgrade or a power cut does not yet know what the others support.
        """
        members, me = self._ports.members, self._ports.me
        backoff = self._config.backoff()
        while True:
            wires = members.wires()
            wire = wire_of_new_job(wires, spec.wire)
            able = members.without_ephemeral(supporting_nodes(members.alive(), wires, wire))
            unable = [node for node in wires if node not in supporting_nodes(wires, wires, wire)]
            known = members.without_ephemeral(one for one in members.known() if one not in unable)
            zones, size = members.zones(), self._config.voters or members.group_size()
            voters = choose_voters(me, able, known, zones, size, self._ports.rng)
            has_majority = 2 * sum(node in able for node in voters) > len(voters)
            if voters and (has_majority or not supports(wire, Feature.VERSIONED_GROUPS)):
                now = self._ports.wall_time()
                run = "" if spec.is_open else spec.parent_run  # an Executor's calls are repeated
                return JobRecord(
                    RecordState.ACTIVE, voters, digest, (), wire, spec.owner, now, needed_by_run=run
                )
            await asyncio.sleep(backoff.next())

    async def _form(self, name: str, voters: tuple[str, ...], wire: int) -> bool:
        """Ask the voters to form the group, and return True if a majority has joined.

        The first voter starts an election immediately. If that is this node, all voters join in
        parallel, and the others store their vote for it in the same disk sync. Otherwise, the first
        voter joins last, so that the others exist when it asks for votes.

        If the first voter does not respond, the others must form a majority without it, and elect a
        leader a little later.
        """
        enough = len(voters) // 2
        form = Form(name, voters, campaign=False, wire=wire)
        first = msgspec.structs.replace(form, campaign=True)
        if voters[0] == self._ports.me:
            followers = msgspec.structs.replace(form, candidate=voters[0])
            if supports(wire, Feature.VERSIONED_GROUPS):
                first = msgspec.structs.replace(first, candidate=voters[0])
            is_led, formed = await both(
                partial(self._form_on, voters[0], first),
                partial(self._form_followers, followers, enough),
            )
        else:
            formed = await self._form_followers(form, enough)
            is_led = await self._form_on(voters[0], first)
        if is_led:
            return formed >= enough
        return await self._form_followers(form, enough + 1) > enough

    async def _form_followers(self, request: Form, enough: int) -> int:
        """Ask all voters but the first to join, and return how many have joined.

        This returns as soon as `enough` have joined. The remaining calls finish in the background.
        """
        followers = request.voters[1:]
        if not followers:
            return 0
        assert self._spawn is not None
        settled = asyncio.Event()
        responses: list[bool] = []

        async def form(node: str) -> None:
            responses.append(await self._form_on(node, request))
            if sum(responses) >= enough or len(responses) == len(followers):
                settled.set()

        for node in followers:
            self._spawn(form(node))
        await settled.wait()
        return sum(responses)

    async def _form_on(self, node: str, form: Form) -> bool:
        method, timeout_s = calls.form_method(form.wire), self._config.call_timeout_s
        try:
            response = await calls.call(self._ports.rpc, node, method, form, timeout_s)
            return response.code is ResponseCode.OK
        except (OSError, BadMessage) as error:
            logger.info("event=form_failed job=%s node=%s error=%s", form.job, node, error)
            return False

    # Watching.

    async def status(self, name: str) -> JobStatus:
        return await self.wait(name, since=-1, timeout_s=0.0)

    async def wait(self, name: str, *, since: int, timeout_s: float) -> JobStatus:
        """Return the status once its version exceeds `since`, the job ends, or the time is up.

        If the coordinator changes, this may take up to `status_timeout_s` longer than `timeout_s`.
        """
        request, route = StatusRequest(name, since, timeout_s), self.route(name)
        config = self._config
        total_s = timeout_s + config.status_timeout_s
        try:
            async with asyncio.timeout(total_s):
                return await self._leader_client.call(
                    calls.STATUS,
                    request,
                    route,
                    timeout_s=total_s,
                    # If the leader has just died, its successor needs some of the time.
                    call_timeout_s=timeout_s + config.settle_s + config.call_timeout_s,
                )
        except JobOver:
            return (await self.archived(name)).status
        except TimeoutError:
            raise self._leader_client.unreachable(name, route) from None

    async def results(self, name: str) -> tuple[tuple[str, ...], ...]:
        """Return the replica URLs of each of a job's results, or nothing until the job is ready."""
        return (await self.status(name)).results

    async def resumable_stages(self, name: str) -> Sequence[str]:
        """Return the names of the stages that have finished tasks for a resuming job to reuse."""
        status = await self._once_kept(name)
        try:
            return await self._finished.stages(status)
        except STORAGE_ERRORS as error:
            raise JobUnreachable(f"cannot read what job {name!r} has finished: {error}") from None

    def resume_obstacle(self, job: JobStatus) -> str:
        """Return the reason why a job's saved tasks can no longer be reused, or an empty string."""
        if not job.resumable_until:
            return ""
        is_outdated = job.wire < outputs_wire(1, common_wire(self._ports.members.wires()))
        return "it ran before an upgrade to a release that makes other outputs" * is_outdated

    async def _once_kept(self, name: str) -> JobStatus:
        """Return a job's status, after waiting until any resumable tasks are stored."""
        status = await self.status(name)
        if status.resumable_until:
            with contextlib.suppress(JobOver):
                await self._leader_client.call(calls.KEPT, JobRequest(name), self.route(name))
        return status

    async def pack(self, name: str) -> bytes:
        """Return a job's pack, or empty bytes if it was never stored. May raise storage errors."""
        pack_id = (await self.status(name)).pack or (await self.archived(name)).pack
        if (logged := await self.logged_pack(name, pack_id)) is not None:
            return logged
        return await self._ports.blobs.read(pack_id, limit_bytes=PACK_BYTES_MAX) if pack_id else b""

    async def logged_pack(self, name: str, pack_id: str) -> bytes | None:
        """Return a pack from the job's log or archive, or None if `pack_id` names a blob."""
        if not pack_id.startswith(LOGGED):
            return None
        try:
            pack = await self._leader_client.call(calls.PACK, JobRequest(name), self.route(name))
        except JobOver:
            pack = (await self.archived(name)).logged_pack
        if not pack:  # an attempt ran ahead of a submission that was never committed
            raise NoSuchJob(name)
        return pack

    async def list(self, prefix: str = "", *, after: str = "", limit: int = LIST_MAX) -> JobList:
        """Return active and archived jobs whose names start with `prefix`, newest first."""
        return await self.listing.page(prefix, after=after, limit=limit)

    async def active(self) -> Sequence[str]:
        """Return the names of all active jobs that the reachable nodes know of."""
        live, _ = await self.listing.live()
        return [job.name for job in live if job.status is JobPhase.ACTIVE]

    async def archived(self, name: str) -> ArchivedJob:
        try:
            return await self._archive.read(name)
        except LookupError:
            raise NoSuchJob(name) from None
        except STORAGE_ERRORS as error:
            raise JobUnreachable(f"cannot read the job archive: {error}") from None

    # Ending.

    async def kill(self, name: str, *, by: str = "", cause: str = "") -> None:
        """Kill a job. This does not change the outcome of a job that has already ended.

        Args:
            name: The job's name.
            by: The user who requested the kill, for the job's events and this node's log.
            cause: If there is no user, a clause for the job's events that starts with "because".
        """
        if by:
            logger.info("event=job_kill_requested job=%r by=%r", name, by)
        request = Kill(name, f"by {by}" if by else cause)
        with contextlib.suppress(JobOver):
            try:
                await self._leader_client.call(calls.KILL, request, self.route(name))
            except JobLost:
                await self._kill_lost(name)
            except JobUnreachable:
                # The submission may have been interrupted before the job had a group.
                if (route := await self._formed_late(name)) is None:
                    raise
                await self._leader_client.call(calls.KILL, request, route)

    async def _kill_lost(self, name: str) -> None:
        """Kill a job whose Raft group has lost its majority, by archiving it without the group."""
        try:
            record = await self._job_records.read(name)
            if record is None or record.state is not RecordState.ACTIVE:
                return
            if not self._leader_client.is_lost(record.voters):  # the job has other voters by now
                raise self._leader_client.unreachable(name, Route("", record.voters))
            if self._ports.end_run is not None:
                await self._ports.end_run(name, JobPhase.KILLED)
            await self._groups.voterless.kill(name, record)
        except STORAGE_ERRORS as error:
            raise JobUnreachable(
                f"job {name!r} is lost, and cannot be ended yet: {error}; see `peerdisco status`"
            ) from None

    async def purge(self, name: str, *, by: str = "") -> None:
        """Kill a job, and delete it along with the data that nothing else refers to.

        The tag with its saved results remains. Purging an unknown job succeeds, so that a purge can
        be retried.
        """
        await self.purge_all([name], by=by)

    async def purge_all(
        self, names: Sequence[str], *, by: str = "", has_run_ended: bool = False
    ) -> None:
        """Purge up to PURGES_MAX jobs as a batch, which shares network calls and disk syncs.

        A failure to purge one job does not stop the others, and the first failure is raised at the
        end. If `by` names a user, each purge is logged with that name.
        """
        deleted: dict[str, tuple[tuple[int, JobRecord] | None, Sequence[str]]] = {}
        failures: list[JobUnreachable] = []
        is_alone = len(names) >= LISTED_FROM and await self._archive.has_nothing_beside()

        @contextlib.contextmanager
        def noting_failure(name: str) -> Iterator[None]:
            try:
                yield
            except JobUnreachable as error:
                failures.append(error)
            except STORAGE_ERRORS as error:
                failures.append(JobUnreachable(f"job {name!r} is only partly purged: {error}"))

        async def delete(name: str) -> None:
            with noting_failure(name), contextlib.suppress(NoSuchJob):
                read = await self._job_records.versioned(name)
                if read and not has_run_ended and await self._defer_purge(name, read[1], by):
                    return
                read = await self._end_for_purge(name, read, by)
                deleted[name] = read, await self._delete(name, is_alone=is_alone and bool(read))

        async def finish(name: str) -> None:
            with noting_failure(name):
                await self._job_records.finish_purge(name, deleted[name][0])
                if by:
                    logger.info("event=job_purged job=%s by=%r", name, by)
                self.listing.forget(name)
                self._groups.changes.add(name, asyncio.get_running_loop().time(), is_purged=True)

        await each(list(dict.fromkeys(names)), delete, PURGES_MAX)
        if owners := [owner for _, some in deleted.values() for owner in some]:
            with noting_failure(next(iter(deleted))):
                await self._ports.blobs.disown(owners, self._ports.members.alive())
                await each(list(deleted), finish, PURGES_MAX)
        if failures:
            raise failures[0]

    async def _defer_purge(self, name: str, record: JobRecord, by: str) -> bool:
        """If an active run still needs a job, only kill the job, and return True.

        `end_run` deletes the job later.
        """
        if not record.needed_by_run or record.state is RecordState.PURGED:
            return False
        # Store the request before checking the run. If the run ends concurrently, either `end_run`
        # sees the request, or this call sees that the run has ended.
        await self._job_records.defer_purge(name)
        if not await self._is_running(record.needed_by_run):
            return False
        if await self._is_running(name):
            await self.kill(name, by=by)
        logger.info("event=job_purge_deferred job=%s run=%s by=%r", name, record.needed_by_run, by)
        return True

    async def _is_running(self, name: str) -> bool:
        try:
            return (await self.status(name)).status is JobPhase.ACTIVE
        except NoSuchJob:
            return False

    async def _end_for_purge(
        self, name: str, read: tuple[int, JobRecord] | None, by: str
    ) -> tuple[int, JobRecord] | None:
        """Kill a job and wait until it is archived.

        Returns `read` if the job was already archived, or None because `read` is stale now.
        """
        if self._groups.route(name) is None and read and read[1].state is RecordState.DONE:
            return read
        await self.kill(name, by=by)
        await self._until_over(name)
        return None

    async def _delete(self, name: str, *, is_alone: bool) -> Sequence[str]:
        """Delete an ended job's tags and files, and return the owner names of its blobs."""
        owners = [name, PINNED_INPUTS_TAG + name]
        if (job := await self._left_to_purge(name)) is not None:
            is_run = job.spec is None or job.spec.run is not None  # a lost job may have been a run
            if is_run and self.before_run_purge is not None:
                await self.before_run_purge(name)
            await self._drop_finished(job.status)
            await self.folders.clear(job)
            if is_run:
                for tag in (journal_tag(name), output_tag(name)):
                    if await self._ports.tags.exists(tag):
                        await self._ports.tags.delete(tag, now=True)
            stages = range(len(job.status.stages) if job.status.resumable_until else 0)
            owners += [resume_tag(name, stage) for stage in stages]
        await self._archive.delete(name, disowns=True, is_alone=is_alone)
        return owners

    async def _left_to_purge(self, name: str) -> ArchivedJob | None:
        """Return the archived job, or None if an earlier purge has already deleted it."""
        try:
            return await self._archive.read(name)
        except LookupError:
            return None

    async def _spec_and_pack(self, name: str) -> tuple[JobSpec | None, bytes]:
        job = await self.archived(name)
        if job.logged_pack:
            return job.spec, job.logged_pack
        return job.spec, await self._ports.blobs.read(job.pack, limit_bytes=PACK_BYTES_MAX)

    async def _drop_finished(self, status: JobStatus) -> None:
        """Delete an archived job's resumable tasks, and tell the nodes to check its segments.

        A node that misses the notification finds out in a later sweep.
        """
        if not status.resumable_until:
            return
        await self._finished.drop(status)
        assert self._spawn is not None
        rpc, timeout_s = self._ports.rpc, self._config.call_timeout_s
        notice = Over(status.name, may_keep=True)
        for node in self._ports.members.alive():
            self._spawn(calls.notify(rpc, node, calls.OVER, notice, timeout_s))

    async def _until_over(self, name: str) -> None:
        loop = asyncio.get_running_loop()
        deadline = loop.time() + self._config.submit_timeout_s
        backoff = self._config.backoff()
        request = StatusRequest(name)
        while loop.time() < deadline:
            try:
                await self._leader_client.call(calls.STATUS, request, self.route(name))
            except JobOver:
                return
            await asyncio.sleep(backoff.next())
        raise JobUnreachable(f"job {name!r} has ended but is not archived yet; retry in a moment")

    # Helpers.

    async def _formed_late(self, name: str) -> Route | None:
        """Finish forming the group of an interrupted submission. Return its route, or None."""
        try:
            record = await self._job_records.read(name)
            founders = await self._job_records.founders(name)
        except STORAGE_ERRORS:
            return None
        if record is None or not founders or not await self._form(name, founders, record.wire):
            return None
        return Route(founders[0], founders)

    def route(self, name: str) -> Route:
        """Return the job's leader and voters if this node is in its group, or an empty route."""
        known = self._groups.route(name)
        return Route() if known is None else Route(*known)
