"""The pool of worker processes. Each process runs one task, or several short tasks of one job.

An attempt takes an idle process of its job, or starts a new one. A process is killed after a crash,
after a cancelled or long task, or when it has run `worker_tasks_max` tasks. Spare processes are
started in advance only after a stage has used up a process, because most small jobs need just one.

A *persistent* process runs any number of tasks of one stage, however long they take, and is never
started in advance. It ends with its stage, or when another task needs its resources (see
`persistent.py`). A persistent process that has run only the SQL of a query may serve other stages
too.

If the whole job is such a query (`Assignment.shares_workers`), its processes outlive it. They wait
without a job for the next such query, until `shared_idle_s` has passed or memory is short.
"""

import asyncio
import signal
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import replace

import msgspec

from peerdisco.machine import PrintSink, Process, Processes
from peerdisco.node.runner.config import ExecutionConfig
from peerdisco.node.runner.persistent import Allocation, choose_processes_to_end
from peerdisco.spec.calls.call_limits import CallRequest
from peerdisco.spec.reports.run_logs import STOP_GRACE_S
from peerdisco.spec.resources import Variables
from peerdisco.worker.messages import (
    OUTDATED_STATUS,
    Completed,
    ExtentWanted,
    InputsWanted,
    InterimResponse,
    RunTask,
    Waiting,
    decode_response,
    encode,
)
from peerdisco_common.background import each, loop_time, set_within
from peerdisco_common.codec import BadMessage

SHARE_S = 0.05
"""How long a job's first tasks wait for its only process before they start another. A second
process also needs a template process to fork from, so it costs more than twice as much as the
first."""
SHARING_TASKS_MAX = 16
"""The tasks of a larger stage do not wait for `SHARE_S`, since they will need more processes."""
STARTS_MAX = 3
"""A task fails after this many processes have exited without starting it."""
CLOSE_S = 3.0
"""How long a process has to close its objects."""
BLOCKED_S = 3.0
"""A worker enforces the timeout of each call with limits itself. If its event loop is blocked, the
pool kills the worker this many seconds after that timeout."""
RUN_STOP_S = STOP_GRACE_S + 2.0
"""How long the task of a run has to stop its program and to store the last output."""
CRASH_SIGNALS = ("SIGSEGV", "SIGBUS", "SIGABRT", "SIGFPE", "SIGILL", "SIGTRAP")


type Respond = Callable[[InterimResponse], Awaitable[bytes | None]]
"""Handles a message of a worker during its task; returns the frame to send back, if any."""


class WorkerLost(Exception):
    """Raised when a worker process ends during a task. The task's outputs are incomplete.

    Attributes:
        peak_bytes: The memory that the process was using, if the node killed it to free memory;
            otherwise 0.
        is_crash: Whether the process has ended by its own fault, and was not killed from outside.
    """

    def __init__(
        self,
        reason: str,
        *,
        out_of_memory: bool = False,
        peak_bytes: int = 0,
        is_crash: bool = False,
    ) -> None:
        super().__init__(reason)
        self.is_crash = is_crash
        self.peak_bytes = peak_bytes
        self.out_of_memory = out_of_memory

    @property
    def is_for_memory(self) -> bool:
        """Whether the node or the kernel has killed the process to free memory."""
        return self.out_of_memory or self.peak_bytes > 0


class NoSlot(Exception):
    """Raised when no task slot became free in time. The task was not started."""


class PooledWorker(msgspec.Struct, eq=False):
    """A worker process in the pool, which runs the tasks of one job at a time.

    Attributes:
        pack: The ID of that job's serialized code and options, or "" between two jobs.
        origin: The pack for which the process was started. Forgetting that pack in `Processes`
            would kill the process.
        allocation: The resources and environment variables of the process's latest task.
        is_extra: True if that task has started beyond the node's slots.
        spans_stages: True if the process may run tasks of other stages. A persistent process is
            normally limited to one stage.
    """

    process: Process
    pack: str
    allocation: Allocation
    origin: str = ""
    is_persistent: bool = False
    tasks: int = 0
    idle_since: float = 0.0
    has_own_memory: bool = False
    is_extra: bool = False
    eviction: WorkerLost | None = None
    attempt: int = 0
    spans_stages: bool = False
    closing_output: PrintSink | None = None
    """Receives what the process prints while it closes its objects. None while the process is busy,
    or if it has nothing to close."""
    kill_at: float | None = None
    """The deadline for killing a process that received SIGTERM to let its run's program clean
    up."""

    def serves(self, allocation: Allocation) -> bool:
        """Return True if this worker stays alive between tasks and has the requested resources."""
        own = (
            replace(self.allocation, stage=allocation.stage)
            if self.spans_stages
            else self.allocation
        )
        return self.is_persistent and own == allocation


class WorkerPool:
    """Starts, reuses and ends the worker processes that run this node's tasks.

    Attributes:
        environments: For each job with its own Python environment, the object that starts workers
            there.
        has_tasks: Set while a task has a process, or is starting one.
    """

    def __init__(
        self, processes: Processes, config: ExecutionConfig, memory_bytes: int = 0
    ) -> None:
        self._processes = processes
        self._config = config
        self._slots = asyncio.Semaphore(config.slots)
        self._slots_max = config.slots
        self._idle: list[PooledWorker] = []
        self._jobless: list[PooledWorker] = []
        """The processes that wait for another job, the most recently used last."""
        self._busy: list[PooledWorker] = []
        self._ended: list[PooledWorker] = []
        self._tasks: Counter[str] = Counter()
        """How many tasks each job has had here, by its pack."""
        self._paths: dict[str, dict[int, str]] = {}
        """The pack's path, by pack and stage, for stages that have used up a process here."""
        self._allocations: list[Allocation] = []
        """The allocations of the tasks that have a process or are starting one."""
        self._memory_bytes = memory_bytes
        """The memory that tasks can reserve on this node, or 0 if it is unknown."""
        self.environments: dict[str, Processes] = {}
        self._starters: dict[str, Processes] = {}
        """The starter of each job's processes, by the job's pack."""
        self._forgotten: dict[str, Processes] = {}
        """The starters of ended jobs, kept until the processes that they started have exited."""
        self._changed = asyncio.Event()
        self._freed = asyncio.Event()
        self.has_tasks = asyncio.Event()
        self._evicted: list[PooledWorker] = []
        self._evicted_at = 0.0

    async def supervise(self) -> None:
        """Keep starting spare worker processes, stopping idle ones, and reaping exited ones.

        Cancelling this call ends all worker processes.
        """
        try:
            while True:
                with suppress(OSError):  # the next attempt that needs a process reports the error
                    await self._processes.prepare()
                await self._reap()
                self._end_idle()
                await self._start_spares()
                self._changed.clear()
                await set_within(self._changed, self._config.worker_idle_s)
        finally:
            for worker in [*self._idle, *self._jobless, *self._busy]:
                self._discard(worker)
            for worker in self._ended:  # a node that shuts down cannot store a program's output
                if worker.kill_at is not None:
                    worker.process.kill()
            await self._reap()
            with suppress(TimeoutError):
                async with asyncio.timeout(self._config.end_timeout_s):
                    await self._processes.close()

    async def execute(
        self,
        request: RunTask,
        output: PrintSink,
        respond: Respond,
        devices: tuple[int, ...] = (),
        inherited: Variables = (),
    ) -> Completed:
        """Run a task, and write what it prints to `output`. Cancelling kills its process.

        Raises WorkerLost, NoSlot, and OSError when no process could be started.
        """
        has_slot = not (request.assignment.resources.is_run or request.assignment.is_extra)
        if has_slot:
            await self._take_slot()

        async def respond_and_lend(response: InterimResponse) -> bytes | None:
            nonlocal has_slot
            if has_slot and isinstance(response, CallRequest | Waiting):
                # The task may lend its slot, so from now on only the caller counts the slot.
                has_slot = False
                self._slots.release()
            return await respond(response)

        try:
            task = request.assignment
            allocation = Allocation(
                job=task.job,
                stage=task.stage,
                resources=task.resources,
                devices=devices,
                variables=request.variables,
                memory_limit=task.memory_bytes,
                inherited=inherited,
                is_shared=task.shares_workers,
            )
            return await self._execute(request, allocation, output, respond_and_lend)
        finally:
            if has_slot:
                self._slots.release()

    async def _take_slot(self) -> None:
        try:
            async with asyncio.timeout(self._config.slot_wait_s):
                await self._slots.acquire()
        except TimeoutError:
            raise NoSlot(f"no slot became free within {self._config.slot_wait_s:.0f} s") from None

    def allow(self, slots: int) -> None:
        """Let the pool run at least `slots` tasks at the same time. This never lowers the limit."""
        while self._slots_max < slots:
            self._slots_max += 1
            self._slots.release()

    @property
    def idle(self) -> Sequence[PooledWorker]:
        return self._idle

    @property
    def busy(self) -> Sequence[PooledWorker]:
        return self._busy

    @property
    def has_tasks_besides_runs(self) -> bool:
        return any(not allocation.resources.is_run for allocation in self._allocations)

    @property
    def is_freeing(self) -> bool:
        """True if worker processes were just killed to free memory, and may still be exiting."""
        if loop_time() >= self._evicted_at + self._config.end_timeout_s:
            return False
        return any(worker in self._busy or worker in self._ended for worker in self._evicted)

    def evict(self, worker: PooledWorker, reason: str, peak_bytes: int) -> None:
        """Kill a busy process to free its memory. Its task fails with `reason`."""
        worker.eviction = WorkerLost(reason, peak_bytes=peak_bytes)
        worker.process.kill()
        self._evicted = [worker]
        self._evicted_at = loop_time()

    def end_all_idle(self) -> None:
        """End all idle processes to free their memory."""
        self._end_for_memory(list(self._idle))

    def end_jobless(self) -> bool:
        """End the processes that wait for another job. Returns True until they have exited."""
        if self._jobless:
            self._end_for_memory(list(self._jobless))
        return self.is_freeing and not any(worker.pack for worker in self._evicted)

    def _end_for_memory(self, workers: list[PooledWorker]) -> None:
        self._evicted = workers
        self._evicted_at = loop_time()
        for worker in self._evicted:
            self._discard(worker)

    async def stacks(self, job: str, attempt: int) -> bytes:
        """Return the stack traces of an attempt's process, or b"" if it has no process."""
        for worker in self._busy:
            if (worker.allocation.job, worker.attempt) == (job, attempt):
                dump = await worker.process.stacks()
                # During the wait, the process may have moved on to another attempt.
                return dump if worker in self._busy and worker.attempt == attempt else b""
        return b""

    def has_idle(self, pack: str) -> bool:
        return any(worker.pack == pack for worker in self._idle)

    def has_persistent(self, job: str) -> bool:
        return any(worker.allocation.job == job for worker in self._list_idle_persistent())

    def end_stages(self, job: str, stages: Collection[int], *, has_ended: bool = False) -> None:
        """Release the idle worker processes that were kept for a job's now completed `stages`.

        A process that may serve any stage is released only if the job `has_ended`. It must not wait
        for `forget`, which comes much later if the job can be resumed. Calling this again is
        harmless.
        """
        for worker in self._list_idle_persistent():
            is_done = has_ended if worker.spans_stages else worker.allocation.stage in stages
            if worker.allocation.job == job and is_done:
                self._retire(worker)

    async def wait_for_run(self, job: str) -> None:
        """Wait, with a timeout, until the process that runs an ended job's program has exited.

        This applies only to a job whose single task executes a whole program. For other jobs, it
        returns at once.
        """
        for worker in [*self._busy, *self._ended]:
            if worker.allocation.job == job and worker.allocation.resources.is_run:
                with suppress(TimeoutError):
                    async with asyncio.timeout(RUN_STOP_S):
                        await worker.process.wait()

    def forget(self, pack: str) -> None:
        """Release the idle worker processes of a finished job, and the process that forked them."""
        processes = self._starters.pop(pack, self._processes)
        if self._tasks.pop(pack, None) is None:
            return
        self._paths.pop(pack, None)
        for worker in [worker for worker in self._idle if worker.pack == pack]:
            self._retire(worker)
        if self._needs_starter(pack):
            self._forgotten[pack] = processes
        else:
            processes.forget(pack)

    def _retire(self, worker: PooledWorker) -> None:
        """End an idle process, unless later jobs may use it. Each slot keeps one such process."""
        if not (worker.allocation.is_shared and worker.is_persistent):
            self._discard(worker)
            return
        self._idle.remove(worker)
        worker.process.end_job()
        worker.pack = ""
        worker.allocation = replace(worker.allocation, job="")
        self._jobless.append(worker)
        if len(self._jobless) > self._slots_max:
            self._discard(self._jobless[0])
        self._freed.set()

    def _needs_starter(self, pack: str) -> bool:
        """Return True if a process that was started for an ended job must not be killed yet."""
        shared = (w for w in (*self._idle, *self._jobless, *self._busy) if w.pack != pack)
        closing = (worker for worker in self._ended if worker.closing_output)
        return any(worker.origin == pack for worker in (*shared, *closing))

    async def _execute(
        self, request: RunTask, allocation: Allocation, output: PrintSink, respond: Respond
    ) -> Completed:
        """Run a task in an idle or a new worker process.

        Retries if the process exits before the task starts.
        """
        pack = request.assignment.pack
        for failed in range(STARTS_MAX):
            worker = None
            # Retry only in a new process. A new process reports that it has started the task, so a
            # crash in the task is not mistaken for another failure to start.
            if not failed:
                worker = self._take_idle(pack, allocation)
                if worker is None and request.assignment.stage_tasks <= SHARING_TASKS_MAX:
                    worker = await self._wait_for_idle(pack, allocation)
            if worker is not None:
                self._busy.append(worker)
            self._allocations.append(allocation)
            self.has_tasks.set()
            try:
                if worker is None or not worker.is_persistent:
                    await self._make_room(allocation)
                if worker is None:
                    worker = await self._start(pack, request.pack_path, allocation)
                    self._busy.append(worker)
                worker.tasks = worker.tasks + 1
                worker.allocation = allocation
                worker.attempt = request.assignment.attempt
                worker.closing_output = None
                worker.has_own_memory = request.assignment.has_own_memory
                worker.is_extra = request.assignment.is_extra
                self._note_task(worker)
                completed = await self._exchange_frames(worker, request, output, respond)
            except BaseException as error:
                if worker is not None:
                    self._discard(worker, has_grace=allocation.resources.is_run)
                    if isinstance(error, WorkerLost):  # the next attempt must not overlap this one
                        await self._wait_out_grace(worker)
                raise
            finally:
                self._allocations.remove(allocation)
                if not self._allocations:
                    self.has_tasks.clear()
            if worker not in self._busy:
                raise WorkerLost("the node is shutting down")
            worker.closing_output = output if completed and completed.must_close else None
            self._release(worker, request, completed)
            if completed is not None:
                return completed
        raise WorkerLost(
            f"{STARTS_MAX} worker processes ended before the task started, probably while "
            "loading the job's functions and their imports"
        )

    def _release(self, worker: PooledWorker, request: RunTask, completed: Completed | None) -> None:
        """After a task, either keep its worker process for further tasks or stop the process."""
        worker.is_persistent = worker.is_persistent or (completed is not None and completed.lasts)
        worker.spans_stages = completed is not None and completed.spans_stages
        is_over = worker.pack not in self._tasks
        is_below_limit = worker.tasks < self._config.worker_tasks_max
        may_run_more = not is_over if worker.is_persistent else is_below_limit
        if completed is not None and completed.again and may_run_more and worker.eviction is None:
            self._busy.remove(worker)
            worker.idle_since = loop_time()
            self._idle.append(worker)
            self._freed.set()
            idle = self._list_idle_persistent()
            if len(idle) > self._config.lasting_idle_max * self._slots_max:
                # The job's own stages may overlap, and would keep evicting each other's models.
                job = worker.allocation.job
                others = (one for one in idle if one.spans_stages or one.allocation.job != job)
                if oldest := next(others, None):
                    self._discard(oldest)
        else:
            if not (is_over or worker.is_persistent or request.assignment.batch):
                self._paths.setdefault(worker.pack, {})[worker.allocation.stage] = request.pack_path
            self._discard(worker)
        if worker.is_persistent:  # earlier tasks of the stage may not have built anything
            self._paths.get(worker.pack, {}).pop(worker.allocation.stage, None)

    def _list_idle_persistent(self) -> list[PooledWorker]:
        """Return the idle worker processes that stay alive between tasks, longest idle first."""
        return [worker for worker in self._idle if worker.is_persistent]

    def _take_idle(self, pack: str, allocation: Allocation) -> PooledWorker | None:
        """Remove and return an idle worker process that suits a task, or return None.

        A process that stays alive between tasks is preferred, and then the most recently used
        process. The job's own processes come before those that earlier jobs have left.
        """
        own = [worker for worker in reversed(self._idle) if worker.pack == pack]
        fitting = [worker for worker in own if worker.serves(allocation)]
        if not fitting:
            fitting = [
                worker
                for worker in own
                if not worker.is_persistent and worker.allocation.is_like(allocation)
            ]
        if not fitting:
            return self._take_jobless(pack, allocation)
        self._idle.remove(fitting[0])
        return fitting[0]

    def _take_jobless(self, pack: str, allocation: Allocation) -> PooledWorker | None:
        for worker in reversed(self._jobless):
            if worker.serves(replace(allocation, job="")):
                self._jobless.remove(worker)
                worker.pack = pack
                return worker
        return None

    async def _wait_for_idle(self, pack: str, allocation: Allocation) -> PooledWorker | None:
        """Wait briefly for one of a job's worker processes to become idle, instead of starting one.

        This lets a job's first short tasks share a single process.
        """
        worker = None
        with suppress(TimeoutError):
            async with asyncio.timeout(SHARE_S):
                while worker is None and 0 < self._tasks[pack] <= self._config.slots:
                    self._freed.clear()
                    await self._freed.wait()
                    worker = self._take_idle(pack, allocation)
        return worker

    async def _make_room(self, allocation: Allocation) -> None:
        """Stop the idle worker processes that occupy GPUs or memory that a new task needs."""
        idle = self._list_idle_persistent()
        allocations = [worker.allocation for worker in idle]
        for index in choose_processes_to_end(
            allocation, self._allocations[:-1], allocations, self._memory_bytes
        ):
            self._discard(idle[index])
        if allocation.resources.memory_bytes and self._memory_bytes:
            reserved = sum(task.resources.memory_bytes for task in self._allocations)
            held = sum(worker.process.memory_bytes() for worker in self._jobless)
            if reserved + held >= self._memory_bytes:
                self.end_jobless()
        if allocation.is_exclusive:  # memory and GPUs are free only when a process is gone
            for worker in [ended for ended in self._ended if ended.allocation.is_exclusive]:
                await self._wait_for_end(worker)

    def _note_task(self, worker: PooledWorker) -> None:
        self._tasks[worker.pack] += 1
        if self._lacks_spare(worker):
            self._changed.set()

    def _lacks_spare(self, busy: PooledWorker) -> bool:
        """Return True if another worker process should be started in advance for a stage.

        The stage is the one whose task is running in the worker `busy`.
        """
        own = (
            worker for worker in self._idle if worker.pack == busy.pack and not worker.is_persistent
        )
        spare = sum(worker.allocation.is_like(busy.allocation) for worker in own)
        has_used_up = busy.allocation.stage in self._paths.get(busy.pack, ())
        return has_used_up and spare < self._config.workers_warm

    async def _exchange_frames(
        self, worker: PooledWorker, request: RunTask, output: PrintSink, respond: Respond
    ) -> Completed | None:
        """Send a task to a worker, and handle its messages until the task completes.

        Returns None if the process exited before it started the task. Raises WorkerLost.
        """
        process = worker.process
        timeout_s = request.assignment.timeout_s
        try:
            async with asyncio.timeout(timeout_s or None) as limit:
                try:
                    await process.send(encode(request), output)
                    received = await process.receive()
                except ConnectionError:
                    received = None
                if received is None and worker.eviction is None:
                    return None
                while received is not None:
                    response = decode_response(received)
                    if isinstance(response, Completed):
                        return response
                    if isinstance(response, CallRequest) and request.assignment.batch and timeout_s:
                        limit.reschedule(loop_time() + timeout_s + BLOCKED_S)
                    if isinstance(response, InputsWanted | ExtentWanted | CallRequest):
                        to_send = await _await_without_timeout(respond(response), limit)
                    else:
                        to_send = await respond(response)
                    with suppress(ConnectionError):  # if the process has ended, `receive` says so
                        if to_send is not None:
                            await process.send(to_send, output)
                    received = await process.receive()
        except BadMessage as error:
            raise WorkerLost(f"the worker process sent an invalid response: {error}") from error
        except TimeoutError:
            raise WorkerLost(f"the task exceeded its time limit of {timeout_s:g} s") from None
        lost = worker.eviction or await self._explain_exit(process)
        if lost.is_crash and worker.is_persistent and await process.wait() == OUTDATED_STATUS:
            return None
        raise lost

    async def _explain_exit(self, process: Process) -> WorkerLost:
        """Wait for a process that stopped in mid-task, and return an error that explains why."""
        try:
            async with asyncio.timeout(self._config.end_timeout_s):
                status = await process.wait()
        except TimeoutError:
            return WorkerLost("the worker process closed its output but did not exit")
        if process.ran_out_of_memory():
            reason = "the task ran out of memory: the system killed its process"
            return WorkerLost(reason, out_of_memory=True)
        if status >= 0:
            return WorkerLost(f"the worker process exited with status {status}", is_crash=True)
        name = _signal_name(-status)
        return WorkerLost(
            f"the worker process was killed by {name}", is_crash=name in CRASH_SIGNALS
        )

    async def _start(self, pack: str, path: str, allocation: Allocation) -> PooledWorker:
        if allocation.job in self.environments:
            self._starters[pack] = self.environments[allocation.job]
        processes = self._starters.get(pack, self._processes)
        try:
            async with asyncio.timeout(self._config.start_timeout_s):
                process = await processes.start_worker(
                    pack, path, allocation.variables, allocation.inherited, allocation.stage
                )
                return PooledWorker(process, pack, allocation, origin=pack)
        except TimeoutError:
            raise OSError(
                f"a worker process did not start within {self._config.start_timeout_s:.0f} s"
            ) from None

    async def _start_spares(self) -> None:
        """Start a worker process in advance for each job that will probably need one soon."""
        for pack, busy in {worker.pack: worker for worker in self._busy}.items():
            if self._lacks_spare(busy):
                try:
                    worker = await self._start(
                        pack, self._paths[pack][busy.allocation.stage], busy.allocation
                    )
                except OSError:
                    return  # the next attempt that needs a process reports the error
                worker.idle_since = loop_time()
                self._idle.append(worker)

    def _end_idle(self) -> None:
        now = loop_time()
        config = self._config
        for worker in [*self._idle, *self._jobless]:
            idle_s = config.lasting_idle_s if worker.is_persistent else config.worker_idle_s
            if now - worker.idle_since >= (idle_s if worker.pack else config.shared_idle_s):
                self._discard(worker)

    def _discard(self, worker: PooledWorker, *, has_grace: bool = False) -> None:
        """Remove a worker process from the pool and stop it. `supervise` reaps it later.

        With `has_grace`, the process receives SIGTERM and time to clean up. A process in which the
        job's code keeps objects open between tasks is killed only after it has closed them.
        """
        for workers in (self._idle, self._jobless, self._busy):
            if worker in workers:
                workers.remove(worker)
        if has_grace:
            worker.kill_at = loop_time() + RUN_STOP_S
            worker.process.terminate()
        elif worker.closing_output is None:
            worker.process.kill()
        self._ended.append(worker)
        self._changed.set()

    async def _reap(self) -> None:
        """Wait until all worker processes that were removed from the pool have exited."""
        await each([ended for ended in self._ended if ended.closing_output], self._close)
        while self._ended:
            worker = self._ended[0]
            await self._wait_for_end(worker)
            self._ended.remove(worker)  # removed last, so that a cancelled wait is repeated
        for pack in list(self._forgotten):
            if pack not in self._tasks and not self._needs_starter(pack):
                self._forgotten.pop(pack).forget(pack)

    async def _close(self, worker: PooledWorker) -> None:
        """Ask a worker process to close the objects that it kept between tasks, then kill it."""
        if (output := worker.closing_output) is None:
            return
        with suppress(TimeoutError, ConnectionError):
            async with asyncio.timeout(CLOSE_S):
                await worker.process.send(b"", output)
                await worker.process.wait()
        worker.closing_output = None
        worker.process.kill()

    async def _wait_out_grace(self, worker: PooledWorker) -> None:
        """Give a process that has received SIGTERM time to exit, and then kill it."""
        if worker.kill_at is not None:
            with suppress(TimeoutError):
                async with asyncio.timeout_at(worker.kill_at):
                    await worker.process.wait()
            worker.process.kill()

    async def _wait_for_end(self, worker: PooledWorker) -> None:
        await self._wait_out_grace(worker)
        await self._close(worker)
        with suppress(TimeoutError):
            async with asyncio.timeout(self._config.end_timeout_s):
                await worker.process.wait()


async def _await_without_timeout(
    waiting: Awaitable[bytes | None], limit: asyncio.Timeout
) -> bytes | None:
    """Await `waiting` while the task's timeout, `limit`, is paused."""
    end = limit.when()
    began = loop_time()
    limit.reschedule(None)
    to_send = await waiting
    limit.reschedule(None if end is None else end + loop_time() - began)
    return to_send


def _signal_name(number: int) -> str:
    try:
        name = signal.Signals(number).name
    except ValueError:
        return f"signal {number}"
    return f"{name} (memory may have run out)" if name == "SIGKILL" else name
