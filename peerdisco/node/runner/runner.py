"""Runs task attempts on this node. Each attempt turns an `Assignment` into an `Outcome`.

An attempt first tries to restore stored outputs (`restore_or_run.py`). If it cannot, the runner
stages its inputs (`staging.py`), runs the task in a worker process (`pool.py`) and publishes the
outputs (`publishing.py`). `failures.py` decides what a failure means for the job.

`Runner.run` reports failures as outcomes. Cancelling it kills the worker. An attempt's files are
removed in the background by `Runner.serve`, so that cancellation does not wait for the disk.
"""

import asyncio
from collections.abc import (
    AsyncIterator,
    Awaitable,
    Callable,
    Mapping,
    Sequence,
)
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial

import msgspec

from peerdisco.machine import Machine, OnProgress, Prepared
from peerdisco.messages import LOGGED_BYTES_MAX, Capacity, Environment, Input, JobSpec, Library
from peerdisco.node.peers import Peers
from peerdisco.node.runner.byte_counts import ByteTotals
from peerdisco.node.runner.config import ExecutionConfig
from peerdisco.node.runner.crashes import CRASHES_MAX, trace_crash
from peerdisco.node.runner.discarding import Discarder
from peerdisco.node.runner.downloads import Downloads, SourceFailed
from peerdisco.node.runner.failures import FailureReporter
from peerdisco.node.runner.job_blobs import JobBlobs
from peerdisco.node.runner.job_files import JobFiles
from peerdisco.node.runner.job_variables import JobVariables
from peerdisco.node.runner.memory import (
    MemoryWatch,
    explain_eviction,
    give_up_statement,
    grant_memory,
)
from peerdisco.node.runner.paths import (
    SEGMENTS,
    SPOOL,
    attempt_directory,
    job_directory,
    pack_name,
    work_directory,
)
from peerdisco.node.runner.pool import NoSlot, WorkerLost, WorkerPool
from peerdisco.node.runner.publishing import Publisher, PublishFailed
from peerdisco.node.runner.restore_or_run import AddEntries, OutputReuser, RunnableAttempt
from peerdisco.node.runner.restoring import OutputRestorer
from peerdisco.node.runner.running import PrintBuffer, Running
from peerdisco.node.runner.shuffle.server import FindBundle
from peerdisco.node.runner.spool import Spool, SpoolFull
from peerdisco.node.runner.stacks import WITHOUT_STACK, format_stacks
from peerdisco.node.runner.staging import GONE, Stager, Staging, Unreadable, why_unreadable
from peerdisco.node.runner.stamps import SIDE_RESULTS_MAX, Dependencies, hash_of
from peerdisco.spec.calls.call_limits import CallRequest, CallResponse
from peerdisco.spec.calls.call_marks import MarkedCall
from peerdisco.spec.disk_space import says_no_space
from peerdisco.spec.messages.task_messages import (
    EVICTED,
    YIELDED,
    Assignment,
    ErrorKind,
    Failed,
    Finished,
    InputsLost,
    MoreInputs,
    Outcome,
    TaskError,
)
from peerdisco.spec.reports.timing import Phase, Stopwatch
from peerdisco.spec.shuffle.contributions import INFERRED_TYPES, MARK
from peerdisco.spec.variables import MissingSecret
from peerdisco.worker.messages import (
    Check,
    Extent,
    ExtentWanted,
    InputKind,
    InputsArrived,
    InputsWanted,
    InterimResponse,
    LocalInput,
    Progress,
    RunTask,
    SideResultFound,
    Waiting,
    encode,
)
from peerdisco_common.background import background, set_within
from peerdisco_common.urls import blob_id
from peerdisco_dht import Blobs, StorageError

TRACEBACK_CHARACTERS_MAX = 16_000
"""How much of a lost process's last output is reported as its traceback."""
MASKED_FIELDS = ("error", "warnings", "item_errors", "heavy_keys")
"""The outcome fields that may contain a secret. `PrintBuffer` masks the printed output."""


class _Pack(msgspec.Struct):
    """This node's copy of a serialized job, with a lock that prevents duplicate downloads."""

    lock: asyncio.Lock = msgspec.field(default_factory=asyncio.Lock)
    path: str = ""


DRAINING_PER_SLOT = 3
"""A task that only waits for its last calls may lend its slot to the next task of its job, as long
as the node has fewer than this many waiting tasks per slot."""

RECORDS_SHARE = 4
"""A task's memory limit is divided by this number to get its budget for records. The rest is left
for Python, libraries and the user's functions."""


class JobServices(msgspec.Struct, frozen=True):
    """The callbacks through which attempts reach their job's coordinator and the output cache.

    Attributes:
        side_result: Reads the values that tasks have stored under a key with `put`. It returns only
            the values that are visible to the asking attempt.
        more_inputs: Waits for inputs that an attempt still lacks.
        logged_pack: Reads a serialized job from the job's Raft log, given the job and the ID of the
            serialized data. Returns None if that data is stored as a blob.
        lend: Lends an attempt's slots to the jobs that the attempt is waiting for.
        calls: Forwards an attempt's request about the limits on its function calls, and returns the
            response.
        client_of_run: Creates the connection string for a program that runs as a job, if the node
            requires one.
    """

    side_result: Callable[[Assignment, str], Awaitable[bytes | None]]
    more_inputs: Callable[[Assignment], Awaitable[MoreInputs]]
    logged_pack: Callable[[str, str], Awaitable[bytes | None]]
    find_bundle: FindBundle
    add_entries: AddEntries
    lend: Callable[[Assignment, tuple[str, ...]], None]
    calls: Callable[[Assignment, CallRequest], Awaitable[CallResponse]]
    variables: JobVariables = msgspec.field(default_factory=JobVariables)
    client_of_run: Callable[[], str] = str


def _mark_as_stored(local: LocalInput) -> LocalInput:
    """Make another job's temporary output look like a stored result to the reading task.

    The worker then reads both kinds of input in the same way.
    """
    is_segment = local.kind is InputKind.RECORDS
    return msgspec.structs.replace(local, kind=InputKind.LINES) if is_segment else local


class _InputsUnavailable(Exception):
    """Raised when a task attempt's inputs cannot be fetched. `args[0]` is the failure report."""


class Runner:
    """Runs task attempts on this node, from fetching their inputs to publishing their outputs.

    Attributes:
        shuffle: Reads the outputs of all nodes.
        outputs: Serves the outputs on this node.
        files: Reads and deletes the files of jobs on this node.
        memory: Limits how many tasks the node asks for while memory is low.
        ended: How many attempts have succeeded, failed transiently, and failed permanently.
        totals: The bytes that attempts have read and written.

    Arguments:
        me: This node's id.
        name: The node's name in error messages.
        memory_bytes, gpus, labels: The node's resources other than slots; see `NodeConfig`.
        client: The cluster's address for clients inside tasks, if they need no connection string.
    """

    def __init__(
        self,
        me: str,
        name: str,
        machine: Machine,
        blobs: Blobs,
        rpc: Peers,
        services: JobServices,
        config: ExecutionConfig,
        *,
        memory_bytes: int = 0,
        gpus: tuple[str, ...] = (),
        labels: tuple[str, ...] = (),
        client: str = "",
    ) -> None:
        self._name = name
        self._failures = FailureReporter(name)
        self._machine = machine
        self._disk = disk = machine.disk
        self._blobs = blobs
        self._services = services
        self._config = config
        self.slots = config.slots
        self._offered = Capacity(slots=0, memory_bytes=memory_bytes, gpus=len(gpus), labels=labels)
        self._gpus = gpus
        self._client = client
        self._pool = WorkerPool(machine.processes, config, memory_bytes)
        self.memory = MemoryWatch(name, machine.memory_levels, config)
        self._stager = Stager(me, disk, rpc, blobs, services.find_bundle, config)
        self.shuffle = self._stager.shuffle
        self.outputs = self._stager.server
        self._job_blobs = JobBlobs(disk, blobs, config)
        self._publisher = Publisher(me, disk, blobs)
        self._discarder = Discarder(disk, machine.processes, blobs, config)
        restorer = OutputRestorer(rpc, disk, blobs, self.shuffle, config)
        self._output_reuser = OutputReuser(
            name, machine, restorer, self._find_versions, services.add_entries, config
        )
        self._prepared: dict[str, Prepared] = {}
        self._running: dict[int, Running] = {}
        self._packs: dict[tuple[str, str], _Pack] = {}
        self.files = JobFiles(disk, self._stager)
        self._runs = 0
        self.installation = machine.installation
        self.installer = machine.installer
        self.ended = (0, 0, 0)
        self.totals = ByteTotals()

    @property
    def capacity(self) -> Capacity:
        """The total resources that this node offers to attempts."""
        return msgspec.structs.replace(self._offered, slots=self.slots)

    def resize(self, slots: int) -> None:
        self.slots = slots
        self._pool.allow(slots)

    async def serve(self) -> None:
        """Supervise the workers and remove unused files until cancelled.

        Attempts wait until this method has deleted the temporary files from before the node's
        restart.
        """
        await self.files.start()
        async with asyncio.TaskGroup() as group:
            group.create_task(self._pool.supervise())
            group.create_task(self.memory.run(self._pool))
            group.create_task(self.files.collect_garbage())
            group.create_task(self.outputs.run())
            group.create_task(self._machine.environments.run())

    @asynccontextmanager
    async def prepare(
        self, job: str, environment: Environment, on_progress: OnProgress
    ) -> AsyncIterator[Prepared]:
        """Build a job's Python environment if needed, and use it for attempts within the block.

        Raises NoEnvironment on entry; see `Environments.prepare`.
        """
        environments = self._machine.environments
        async with environments.prepare(environment, self._blobs.get, on_progress) as ready:
            self._pool.environments[job] = ready.processes
            self._prepared[job] = ready
            try:
                yield ready
            finally:
                self._pool.environments.pop(job, None)
                self._prepared.pop(job, None)

    async def _find_versions(self, job: str, libraries: Sequence[Library]) -> Mapping[str, str]:
        """Return the versions of Python and of the libraries that a job's workers use here."""
        if (ready := self._prepared.get(job)) is not None:
            return {**ready.versions, "python": ready.python}
        found = await self.installation.find(libraries)
        modules = {library.module: found.get(library.module, "(missing)") for library in libraries}
        return {**modules, **await self.installation.versions(libraries)}

    async def run(self, assignment: Assignment, devices: tuple[int, ...] = ()) -> Outcome:
        """Run a task attempt until it ends, and return a report of its success or failure.

        Cancelling the call kills the attempt. The caller must have reserved the attempt's
        resources. `devices` lists its GPUs as indexes into this node's GPUs.
        """
        crashes: list[MarkedCall] = []
        while True:
            known = len(crashes)
            outcome = await self._run_once(assignment, devices, crashes)
            if len(crashes) == known or len(crashes) > CRASHES_MAX:
                return outcome
            self._services.lend(assignment, ())  # The crashed process may have lent its slots.

    async def _run_once(
        self, assignment: Assignment, devices: tuple[int, ...], crashes: list[MarkedCall]
    ) -> Outcome:
        """Run a task in new directories, and add to `crashes` if a row may have ended it."""
        number = self._runs
        self._runs += 1
        job = assignment.job
        attempt = assignment.attempt
        directory = attempt_directory(SPOOL, job, attempt, number)
        spool = Spool(self._disk, directory, self._config.spool_bytes_max)
        target = attempt_directory(SEGMENTS, job, attempt, number)
        work = work_directory(job, attempt, number)
        running = self._begin(number, assignment)
        running.devices = devices
        running.crashes = crashes
        garbage = [target, work]
        try:
            async with background() as spawn, running.held:
                downloads = Downloads(spool, spawn, self._config)
                outcome = await self._restore_or_run(running, downloads, target, work)
                outcome = running.attach_timing(outcome)
            if isinstance(outcome, Failed):
                outcome = msgspec.structs.replace(
                    outcome, error=give_up_statement(outcome.error, assignment)
                )
            if isinstance(outcome, Finished):
                self.totals.add(assignment, outcome)
                # Final results have been copied to blobs or into the outcome, so their files can
                # go. Intermediate outputs must stay until later stages have read them.
                is_copied = assignment.final and bool(outcome.outputs) and running.has_files
                garbage = [target] if is_copied or running.forgotten else []
                if not garbage and not assignment.final:
                    self.files.keep(assignment, target)
            elif isinstance(outcome, Failed) and says_no_space(outcome.error.message):
                garbage += self.outputs.unmerge(job)  # merged files are only copies
            self._count_outcome(outcome)
            warnings = self.memory.warnings(running.started_at)
            if warnings and isinstance(outcome, Finished):
                return msgspec.structs.replace(outcome, warnings=outcome.warnings + warnings)
            return outcome
        except asyncio.CancelledError:
            if assignment.resources.is_run:  # its program needs `work` until `forget`
                garbage = [target]
            raise
        finally:
            del self._running[number]
            self.files.discard([*garbage, spool.directory] if spool.is_used else garbage)

    def _count_outcome(self, outcome: Outcome) -> None:
        succeeded, transient, permanent = self.ended
        if isinstance(outcome, Finished):
            self.ended = (succeeded + 1, transient, permanent)
        elif isinstance(outcome, Failed):
            is_permanent = outcome.error.kind is ErrorKind.USER and not outcome.error.is_transient
            self.ended = (succeeded, transient + (not is_permanent), permanent + is_permanent)

    def running(self) -> list[Running]:
        """Return the running attempts, oldest first."""
        return list(self._running.values())

    def printed(self, job: str) -> dict[int, tuple[str, ...]]:
        """Return the lines that a job's attempts printed since the last call, by attempt number."""
        lines = {
            running.assignment.attempt: running.printed.take()
            for running in self._running.values()
            if running.assignment.job == job
        }
        return {attempt: new for attempt, new in lines.items() if new}

    async def stack(self, job: str, attempt: int) -> str:
        """Return an attempt's current stack traces, or a sentence that explains why it has none."""
        if text := format_stacks(await self._pool.stacks(job, attempt)):
            return text
        for running in self._running.values():
            if (running.assignment.job, running.assignment.attempt) == (job, attempt):
                return WITHOUT_STACK[running.stopwatch.phase]
        return "The attempt waits for a slot on its node, or has just ended."

    def has_persistent(self, job: str) -> bool:
        return self._pool.has_persistent(job)

    def end_stages(self, job: str, stages: Sequence[int], *, has_ended: bool) -> None:
        """Release the idle processes that were kept for a job's completed stages. Idempotent."""
        self._pool.end_stages(job, stages, has_ended=has_ended)

    async def read_shared(self, job: str, url: str) -> bytes:
        """Read a blob that many tasks of a job need. Raises blob storage errors and OSError."""
        return await self._job_blobs.read(job, url)

    async def forget(self, job: str, *, keeps_segments: bool = False) -> None:
        """Remove a job's files from this node, including those of attempts that are still running.

        With `keeps_segments`, the job's intermediate outputs stay. If the disk raises OSError, the
        call can be repeated.
        """
        await self._pool.wait_for_run(job)
        for running in self._running.values():
            running.forgotten = running.forgotten or running.assignment.job == job
        self._job_blobs.forget(job)
        self._services.variables.forget(job)
        for pack in [pack for pack in self._packs if pack[0] == job]:
            del self._packs[pack]
            self._pool.forget(pack[1])
        await self.files.forget(job, keeps_segments=keeps_segments)

    async def discard(self, spec: JobSpec, pack: bytes, jobs: Sequence[str]) -> None:
        """Remove the temporary files and uploads that `jobs` have left in an output folder.

        `spec` describes the job that writes to that folder.
        """
        find = partial(self._services.variables.find, spec.name, spec.options.env)
        try:
            variables = await find(spec.options.secrets)
        except MissingSecret, StorageError:  # the folder may not need the secrets
            variables = await find(())
        await self._discarder.discard(spec, pack, jobs, self._machine.environments, variables)

    async def _restore_or_run(
        self, running: Running, downloads: Downloads, target: str, work: str
    ) -> Outcome:
        """Run a task attempt, unless the task's outputs can be reused from an earlier job.

        This first waits until the node is ready, and looks up the job's secrets. `target` is the
        directory for the outputs, and `work` is the task's working directory.
        """

        async def hold(url: str) -> str:
            held = self._job_blobs.hold(running.assignment.job, [url])
            return (await running.held.enter_async_context(held))[url]

        async def run(
            assignment: Assignment, dependencies: Dependencies, check: Check | None
        ) -> Outcome:
            state = running
            if check is not None:
                state = replace(running, assignment=assignment, check=check)
            staging = Staging(
                downloads,
                hold,
                dependencies=dependencies,
                copies_blobs=assignment.statement is not None,
            )
            outcome = await self._attempt(state, staging, target, work)
            if staging.warnings and isinstance(outcome, Finished):
                outcome = msgspec.structs.replace(
                    outcome, warnings=(*outcome.warnings, *sorted(staging.warnings))
                )
            return running.variables.mask.apply_to_fields(outcome, *MASKED_FIELDS)

        if not await set_within(self.files.ready, self._config.start_timeout_s):
            return self._failures.fail(ErrorKind.NODE, "the node is not ready to run tasks")
        task = running.assignment
        try:
            running.variables = await self._services.variables.of_running_job(
                task.job, task.env, task.secrets
            )
        except MissingSecret as error:
            return self._failures.fail(ErrorKind.USER, str(error))
        except StorageError as error:
            return self._failures.fail(ErrorKind.NODE, f"cannot read the job's secrets: {error}")
        running.printed.mask = running.variables.mask
        attempt = RunnableAttempt(task, target, run, self._services.side_result)
        try:
            return await self._output_reuser.run(attempt)
        except OSError as error:
            return self._failures.fail(ErrorKind.NODE, f"the node could not run the task: {error}")

    async def _attempt(self, running: Running, staging: Staging, target: str, work: str) -> Outcome:
        """Fetch the serialized job and the inputs, run the task, and publish its outputs."""
        assignment = running.assignment
        try:
            pack = await self._fetch_pack(assignment)
        except Exception as error:  # any error of the storage
            kind = ErrorKind.INPUT if isinstance(error, GONE) else ErrorKind.NODE
            return self._failures.fail(kind, f"cannot read the job pack: {why_unreadable(error)}")
        try:
            if assignment.ranges:
                running.ranges = await self._stager.blob(
                    blob_id(assignment.ranges), staging.spool, "ranges"
                )
            if assignment.batch is not None:
                block = assignment.batch.block
                # The worker verifies large values itself, so the node need not hash them too. The
                # worker does not verify results that are reused from an earlier map.
                hashed = () if block.taken else frozenset(block.values)
                held = self._job_blobs.hold(assignment.job, block.urls, hashed)
                running.blob_paths = await running.held.enter_async_context(held)
        except Exception as error:  # any error of the storage
            kind = ErrorKind.INPUT if isinstance(error, GONE) else ErrorKind.NODE
            what = "the job's items" if assignment.batch else "the ranges of the job's keys"
            return self._failures.fail(kind, f"cannot read {what}: {error}")
        try:
            inputs = await self._stage(assignment, assignment.inputs, staging)
            if unreadable := await self._stager.bundles(assignment, staging):
                return self._failures.report_unreadable(assignment, unreadable)
            outcome = await self._run_in_worker(running, pack, inputs, staging, target, work)
            if isinstance(outcome, Finished):
                outcome = await self._publisher.publish(assignment, outcome, running.inline)
            elif url := await self._job_blobs.find_damaged(assignment.job, running.blob_paths):
                outcome = self._failures.fail(
                    ErrorKind.NODE, f"this node's copy of {url} was damaged"
                )
            return self._attach_log(running, outcome)
        except PublishFailed as error:
            return self._attach_log(running, self._failures.fail(ErrorKind.NODE, str(error)))
        except _InputsUnavailable as unavailable:
            lost: Outcome = unavailable.args[0]
            return lost
        except SpoolFull as full:
            return self._failures.fail(ErrorKind.NODE, full.strerror or str(full))
        except (OSError, NoSlot) as error:
            return self._failures.fail(ErrorKind.NODE, f"the node could not run the task: {error}")

    async def _run_in_worker(
        self,
        running: Running,
        pack: str,
        inputs: list[LocalInput],
        staging: Staging,
        target: str,
        work: str,
    ) -> Outcome:
        """Run the task in a worker process, once its inputs are available on this node."""
        assignment = running.assignment
        if assignment.shares_workers and not self._may_share_worker(assignment, inputs):
            assignment = msgspec.structs.replace(assignment, shares_workers=False)
        gpus = [self._gpus[index] for index in running.devices]
        request = RunTask(
            assignment=assignment,
            pack_path=pack,
            inputs=tuple(inputs),
            output_directory=target,
            memory_bytes_max=self._compute_memory_budget(assignment),
            work_directory=work,
            node=self._name,
            client=self._client_for(assignment),
            ranges_path=running.ranges,
            blob_paths=running.blob_paths,
            streams=staging.take_streams(),
            check=running.check,
            began_at=self._machine.wall_time(),
            installer=self.installer,
            inline_bytes_max=LOGGED_BYTES_MAX if assignment.final else 0,
            masked=running.variables.masked,
            variables=running.variables.list_for_task(assignment.resources, gpus),
            marks_path=f"{work}.calls",
            crashes=tuple(running.crashes),
            node_bytes=self._offered.memory_bytes,
        )
        running.stopwatch.enter(Phase.LOADING)
        try:
            completed = await self._pool.execute(
                request,
                running.printed,
                partial(self._respond, running, staging),
                running.devices,
                running.variables.inherited,
            )
        except WorkerLost as lost:
            if assignment.is_extra and lost.is_for_memory:
                return EVICTED
            return await self._explain_loss(running, request, lost)
        running.record_timing(completed.outcome.timing)
        running.stopwatch.enter(Phase.FETCHING if running.check else Phase.STORING)
        if isinstance(completed.outcome, Failed):
            # If the worker found a damaged stream, report the inputs that caused it, so that they
            # can be recomputed.
            if (blame := staging.blames.get(completed.damaged)) is not None:
                if unreadable := await blame(None):
                    return self._failures.report_unreadable(running.assignment, unreadable)
                return self._failures.fail(ErrorKind.NODE, completed.outcome.error.message)
            error = grant_memory(completed.outcome.error, assignment, self._offered.memory_bytes)
            return self._failures.explain(running.assignment, error)
        if not assignment.final:
            for path in completed.opaque:  # unsynced, a power cut could truncate it unnoticed
                await self._disk.sync(path)
        staging.dependencies.add(completed.observed)
        running.inline = completed.inline
        running.has_files = completed.has_files
        return completed.outcome

    def _may_share_worker(self, task: Assignment, inputs: Sequence[LocalInput]) -> bool:
        """Return True if a task of a SQL job may use a process that other jobs use too.

        Memory that earlier jobs have left would count against a task's limit, and an idle process
        must hold no reserved resources. A tag may list URLs that the worker opens itself, with a
        library that caches connections and listings.
        """
        is_local = all(item.path or item.data or item.kind is InputKind.TEXT for item in inputs)
        has_reserved = task.memory_bytes or task.resources.memory_bytes or task.resources.gpus
        return is_local and not has_reserved and self._config.shared_idle_s > 0

    async def _explain_loss(self, running: Running, request: RunTask, lost: WorkerLost) -> Failed:
        """Build the failure report for a task whose worker process has ended."""
        error = TaskError(
            kind=ErrorKind.WORKER_LOST,
            message=str(lost),
            traceback=running.printed.tail()[-TRACEBACK_CHARACTERS_MAX:],
            input=request.inputs[0].url if len(request.inputs) == 1 else "",
            node=self._name,
            out_of_memory=lost.out_of_memory,
        )
        if lost.peak_bytes:
            node_bytes = self._offered.memory_bytes
            return Failed(explain_eviction(error, request.assignment, lost.peak_bytes, node_bytes))
        error, suspect = await trace_crash(self._disk, request.marks_path, lost, error)
        if suspect is not None:
            running.crashes.append(suspect)
        return Failed(error)

    def _compute_memory_budget(self, assignment: Assignment) -> int:
        """Return how many bytes of records a task may hold in memory before it spills to disk."""
        memory = self._config.memory_bytes_max
        # The node has more slots than it was configured with, so each task gets less memory.
        if self.slots > self._config.slots:
            memory = min(memory, self._config.memory_bytes_shared // self.slots)
        if assignment.memory_bytes:
            memory = min(memory, assignment.memory_bytes // RECORDS_SHARE)
        return memory

    def _client_for(self, assignment: Assignment) -> str:
        """Return the connection string with which code in the task can reach this cluster."""
        if assignment.resources.is_run and not self._client:
            return self._services.client_of_run()
        return self._client

    async def _respond(
        self, running: Running, staging: Staging, response: InterimResponse
    ) -> bytes | None:
        """Handle a message from a running worker, and return the encoded reply if it needs one."""
        if isinstance(response, Progress):
            running.report(response)
            return None
        if isinstance(response, Waiting):
            self._lend(running, response.jobs)
            return None
        if isinstance(response, CallRequest):
            if response.is_draining and not running.is_waiting:
                # A task that lends its slot keeps its process. Without a limit, such processes
                # would pile up while the calls are slow.
                lenders = sum(other.is_waiting for other in self._running.values())
                if lenders < DRAINING_PER_SLOT * self.slots:
                    self._lend(running, (running.assignment.job,))
            return encode(await self._services.calls(running.assignment, response))
        if isinstance(response, InputsWanted):
            return encode(await self._fetch_more(running, staging))
        if isinstance(response, ExtentWanted):
            return encode(await self._wait_for_extent(running, staging, response))
        return encode(await self._read_side_result(running, staging, response.key))

    async def _read_side_result(
        self, running: Running, staging: Staging, key: str
    ) -> SideResultFound:
        """Read the values that tasks have stored under `key` with `put`, for a worker.

        This also records that the task's outputs depend on those values.
        """
        try:
            found = SideResultFound(await self._services.side_result(running.assignment, key))
        except Exception as error:  # any error of coordination or storage
            found = SideResultFound(None, f"cannot read the side result {key!r}: {error}")
        # The task's cache key covers these values, so no stamp does.
        is_in_key = key.startswith((MARK, INFERRED_TYPES))
        if not is_in_key and len(staging.dependencies.side_results.by_url) <= SIDE_RESULTS_MAX:
            version = "" if found.error else hash_of(found.records)
            staging.dependencies.side_results.note(key, version)
        return found

    def _lend(self, running: Running, jobs: tuple[str, ...]) -> None:
        """Let other jobs use an attempt's slots while the attempt waits for `jobs`.

        If `jobs` is empty, the attempt takes its slots back.
        """
        running.is_waiting = bool(jobs)
        self._services.lend(running.assignment, jobs)

    async def _wait_for_extent(
        self, running: Running, staging: Staging, wanted: ExtentWanted
    ) -> Extent:
        """Wait until the input bytes that a task wants are on disk, and return their file range.

        Raises _InputsUnavailable and OSError.
        """
        try:
            return await staging.downloads.extent(wanted)
        except SourceFailed as failed:
            unreadable = await staging.blames[wanted.stream](failed.error)
            raise _InputsUnavailable(
                self._failures.report_unreadable(running.assignment, unreadable)
            ) from None

    async def _fetch_more(self, running: Running, staging: Staging) -> InputsArrived:
        """Wait until the coordinator assigns more inputs to a running attempt, and fetch them.

        Raises _InputsUnavailable.
        """
        before = running.assignment
        more = await self._services.more_inputs(before)
        if more.must_yield:
            raise _InputsUnavailable(YIELDED)
        known = before.inputs
        labels = tuple(given.label for given in more.inputs)
        running.assignment = msgspec.structs.replace(
            before, inputs=(*known, *more.inputs), missing=more.missing
        )
        inputs = await self._stage(running.assignment, more.inputs, staging, len(known))
        return InputsArrived(tuple(inputs), labels, not more.missing, staging.take_streams())

    async def _stage(
        self, assignment: Assignment, inputs: Sequence[Input], staging: Staging, first: int = 0
    ) -> list[LocalInput]:
        """Download or open a task attempt's inputs. Raises _InputsUnavailable and SpoolFull."""
        staged = await self._stager.inputs(inputs, staging, first)
        local_inputs = [item for item in staged if isinstance(item, LocalInput)]
        if len(local_inputs) < len(staged):
            missing = (item for item in staged if isinstance(item, Unreadable))
            raise _InputsUnavailable(self._failures.report_unreadable(assignment, missing))
        return (
            list(map(_mark_as_stored, local_inputs))
            if assignment.reads_job_inputs
            else local_inputs
        )

    def _attach_log(self, running: Running, outcome: Outcome) -> Outcome:
        if isinstance(outcome, InputsLost):
            return outcome
        return msgspec.structs.replace(outcome, log=running.printed.take(last=True))

    async def _fetch_pack(self, assignment: Assignment) -> str:
        """Return the local path of the serialized job, fetching the file if necessary."""
        pack = self._packs.setdefault((assignment.job, assignment.pack), _Pack())
        async with pack.lock:
            is_loaded = self._pool.has_idle(assignment.pack)
            if not pack.path or not (is_loaded or await self._disk.size(pack.path)):
                directory = job_directory(SPOOL, assignment.job)
                spool = Spool(self._disk, directory, self._config.spool_bytes_max)
                name = pack_name(assignment.pack)
                logged = await self._services.logged_pack(assignment.job, assignment.pack)
                if logged is not None:
                    pack.path = await spool.save(name, logged)
                else:
                    pack.path = await self._stager.blob(assignment.pack, spool, name)
            return pack.path

    def _begin(self, number: int, assignment: Assignment) -> Running:
        self.files.add(assignment.job)
        config = self._config
        printed = PrintBuffer(
            config.log_lines_max, config.log_lines_told, config.log_line_characters_told
        )
        clock = asyncio.get_running_loop().time
        running = Running(assignment, clock(), printed, Stopwatch(clock, Phase.FETCHING))
        self._running[number] = running
        return running
