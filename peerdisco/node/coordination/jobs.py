"""`Jobs`: submits, finds and stops jobs by name, whichever node coordinates them.

A submission is one pack and one name. A large pack is stored while the job record is created and
the group formed. Then the coordinator receives the job, with a small pack, and once it has
committed that, the submission is acknowledged. Every step may be repeated, on this node or another,
and leads to the same job. Ended jobs are read from the archive.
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
    needs_of,
    refusal,
    refusal_beside_run,
    sole_nodes,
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
"""Precedes the id of a pack that is no blob: it is in its job's log, and later in the archive."""
LISTED_FROM = 16
"""For this many purges, a listing of the tags beside jobs is cheaper than looking for each."""


class Jobs:
    """Submits, finds, watches and removes jobs.

    Methods raise NoSuchJob for unknown names, and JobUnreachable when no responsible node responds;
    that is a JobLost when none is expected to.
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
        """Receives the name of an ended run that is about to be deleted. An error prevents that."""

    async def run(self) -> None:
        """Run the tasks that outlive a call, until cancelled."""
        async with background() as spawn:
            self._spawn = spawn
            self.folders.serve(spawn)
            await self.listing.run()

    # Submission.

    def default_failed_inputs(self) -> float:
        """Return the fraction of inputs that may fail in a job that does not set this option."""
        return self._config.job.max_failed_inputs

    async def submit(self, pack: bytes) -> JobHandle:
        """Accept a job. Once this returns, the job survives any failure of one node.

        Raises JobRefused when the pack is invalid, no node fits, or another job has the name.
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
                # A repeated submission is the same job, whatever has become of its nodes.
                lack = await self._lack(spec)
                if lack and not await self._job_records.read(spec.name):
                    raise NoNodeFits(lack)
                # The group is formed even after a cancellation: a record without one is never
                # removed.
                form = partial(self._formed, spec, hashlib.sha256(pack).digest())
                may_log = supports(common_wire(self._ports.members.wires()), Feature.SMALL_JOBS)
                start, record = await both(
                    partial(self._with_pack, spec, pack, may_log=may_log),
                    partial(outliving, self._spawn, form),
                )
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
        """Why no node, even a down or paused one, can run some stage; empty if all can run."""
        if not needs_of(spec):
            return ""
        members = self._ports.members
        wires = members.wires()
        nodes = [one for one in members.known() if one not in wires or wires[one][1] >= spec.wire]
        lack = refusal(spec, nodes, members.capacities(), members.name_of)
        return lack or await self._lack_beside_run(spec, nodes)

    async def _lack_beside_run(self, spec: JobSpec, nodes: Sequence[str]) -> str:
        """Explain why a job could not start until its own run has ended, or return ""."""
        members = self._ports.members
        capacities = members.capacities()
        if not spec.parent_run or not (stages := sole_nodes(spec, nodes, capacities)):
            return ""
        try:
            run = await self.status(spec.parent_run)
        except NoSuchJob:
            return ""
        for stage, node in stages.items():
            if run.run_need and any(attempt.node == node for attempt in run.running):
                name = members.name_of(node)
                if lack := refusal_beside_run(spec, stage, run.run_need, name, capacities[node]):
                    return lack
        return ""

    async def _with_pack(self, spec: JobSpec, pack: bytes, *, may_log: bool) -> Start:
        """Build the `Start` request: a small pack is included, a large one stored as a blob."""
        blobs = self._ports.blobs
        if may_log and len(pack) < LOGGED_BYTES_MAX:
            return Start(spec.name, spec, LOGGED + await blobs.admit(pack), pack)
        return Start(spec.name, spec, (await blobs.put_bytes(pack, owner=spec.name)).id)

    async def _handle_of_ended(self, name: str) -> JobHandle:
        """Return the handle of a job that has ended already; refuse a purged or abandoned one.

        The submission of an abandoned job was never acknowledged.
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
        """Create the job record and form the group, unless they exist; returns the record.

        Only the first voters may be asked to form the group. Once a change of voters has begun,
        there is a leader, and new voters read the configuration from the log.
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
        """Make the record of a new job: choose the voters of its group, and its wire version.

        Above wire version 1, a majority must have announced that it supports the version, or the
        group might never form: the first node after an upgrade or a power cut does not know yet
        what the others support.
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
        """Ask the voters to form the group; return whether a majority has joined.

        The first voter starts an election at once. If that is this node, all join at the same time,
        and the others vote for it in the same disk sync; else it joins last. If it does not
        respond, the others must be a majority without it, and elect a leader a little later.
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
        """Ask the followers to join; returns their count once enough have, or all responded."""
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
        """Return the status when its version exceeds `since`, the job ends, or on timeout.

        A change of coordinator in the meantime takes longer, by `status_timeout_s` at most.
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
        """A job's results, as lists of replica URLs; empty until it is ready."""
        return (await self.status(name)).results

    async def resumable_stages(self, name: str) -> Sequence[str]:
        """The stages of which another job can take over tasks."""
        status = await self._once_kept(name)
        try:
            return await self._finished.stages(status)
        except STORAGE_ERRORS as error:
            raise JobUnreachable(f"cannot read what job {name!r} has finished: {error}") from None

    def resume_obstacle(self, job: JobStatus) -> str:
        """Why no new job can take over the tasks that this one has left; else empty."""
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
        """A job's pack; empty if it was never stored. Also raises what the storage raises."""
        pack_id = (await self.status(name)).pack or (await self.archived(name)).pack
        if (logged := await self.logged_pack(name, pack_id)) is not None:
            return logged
        return await self._ports.blobs.read(pack_id, limit_bytes=PACK_BYTES_MAX) if pack_id else b""

    async def logged_pack(self, name: str, pack_id: str) -> bytes | None:
        """A job's pack if it is in the log; None if the id is that of a blob."""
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
        """Jobs whose names begin with the prefix, active and archived ones, newest first."""
        return await self.listing.page(prefix, after=after, limit=limit)

    async def active(self) -> Sequence[str]:
        """The names of the active jobs that the responding nodes know, however old they are."""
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
        """Stop a job; one that has ended stays as it is.

        Args:
            name: The job's name.
            by: The user who asks for this, for the job's events and this node's log.
            cause: Without a user, a clause for the job's events that starts with "because".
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
        """Kill a job and delete it, with all that only it holds; its results tag stays.

        Purging an unknown job succeeds, so that a purge can be repeated.
        """
        await self.purge_all([name], by=by)

    async def purge_all(
        self, names: Sequence[str], *, by: str = "", has_run_ended: bool = False
    ) -> None:
        """Purge jobs together, so that they share calls and syncs; up to PURGES_MAX of them.

        One that fails keeps no other from being purged; the first failure is raised at the end.
        If `by` names a user, each purge is logged with that name.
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
        """Stop a job that an active run still needs, and leave its deletion to `end_run`."""
        if not record.needed_by_run or record.state is RecordState.PURGED:
            return False
        # The request is stored first, so either this call or `end_run` is sure to act on it.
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
        """Wait until a job is archived; return its record and version if it was already."""
        if self._groups.route(name) is None and read and read[1].state is RecordState.DONE:
            return read
        await self.kill(name, by=by)
        await self._until_over(name)
        return None

    async def _delete(self, name: str, *, is_alone: bool) -> Sequence[str]:
        """Delete the tags and files of an ended job; return the owners of its blobs."""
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
        """The archived job that is to be purged; None if an earlier purge has deleted it."""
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
        """Delete an archived job's finished tasks. Nodes that miss the notice sweep later."""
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
        """Form the group of an interrupted submission; None if that is impossible."""
        try:
            record = await self._job_records.read(name)
            founders = await self._job_records.founders(name)
        except STORAGE_ERRORS:
            return None
        if record is None or not founders or not await self._form(name, founders, record.wire):
            return None
        return Route(founders[0], founders)

    def route(self, name: str) -> Route:
        """Where a job's coordinator is, as far as this node knows."""
        known = self._groups.route(name)
        return Route() if known is None else Route(*known)
