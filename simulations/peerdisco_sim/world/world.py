"""The simulated world, which runs all nodes on one virtual clock and one event queue.

Every node has its own event loop, but all loops put their callbacks into the world's queues, so a
whole cluster runs on one thread in a single order. Time is virtual, and jumps to the next event.
For example, if all nodes are idle and the earliest timer is due in 30 seconds, the clock advances
by 30 seconds immediately. All randomness comes from named streams that are derived from the seed.
The digest covers all network traffic, its timing, and the order in which nodes ran. Equal seeds
must produce equal digests.

The world does not depend on disks, processes or peerdisco. Read `loop.py` next, then `node.py` and
`network/network.py`. Scenarios use the interface in `cluster.py`.
"""

import asyncio
import asyncio.events as asyncio_events
import collections
import gc
import hashlib
import heapq
import itertools
import struct
import sys
import warnings
import weakref
from array import array
from collections.abc import Callable, Coroutine, Generator, Iterator
from contextlib import contextmanager, suppress
from types import TracebackType
from typing import TYPE_CHECKING, Any, NoReturn, Self

from peerdisco_sim.errors import Deadlock, EscapedSimulation
from peerdisco_sim.network.ambient import Ambient, scan_modules
from peerdisco_sim.network.network import LAN, Conditions, Network
from peerdisco_sim.network.sockets import SimSocket
from peerdisco_sim.streams import Stream, stream
from peerdisco_sim.world.failures import Failure

if TYPE_CHECKING:
    from peerdisco_sim.world.loop import NodeLoop
    from peerdisco_sim.world.node import SimNode

Event = tuple[float, int, Callable[[Any], None] | None, Any]
"""A heap entry: time, serial number, and a function and its argument, or None and a timer."""

_EPOCH_S = 1_800_000_000.0
_STEPS_PER_INSTANT_MAX = 1_000_000
_COLLECT_YOUNG_STEPS = 400_000
_COLLECT_ALL_STEPS = 5_000_000
_CANCELLED_TIMERS_MIN = 1_000
_WIRE_BYTES_MAX = 256 * 1024
_DELIVERY = struct.Struct("<BdQHHI")
_set_running_loop = asyncio_events._set_running_loop

_ROUNDS_S = (120.0, 120.0, *(5.0 for _ in range(30)))
_CLOSES_MAX = 10


class World:
    """A deterministic simulation of time, networking and scheduling for a set of machines.

    Use it as a context manager: it controls garbage collection while it is open, and leaving it
    ends every task inside.

    Args:
        seed: Seeds every random stream, and so determines the whole run.
        conditions: How the network behaves unless a link says otherwise.
        epoch: Wall-clock time at virtual second 0.
    """

    socket_class = SimSocket

    def __init__(
        self, seed: int = 0, *, conditions: Conditions = LAN, epoch: float = _EPOCH_S
    ) -> None:
        self.seed = seed
        self.epoch = epoch
        self.now = 0.0
        self.ready: collections.deque[asyncio.Handle] = collections.deque()
        self.nodes: dict[str, SimNode] = {}
        self.current: SimNode | None = None
        self.failures: list[Failure] = []
        self.on_failure: Callable[[Failure], None] = lambda _: None
        self.run_handle: Callable[[NodeLoop, asyncio.Handle], None] | None = None
        """A hook that runs each callback in place of the world, to measure it."""
        self.steps = 0
        self.closing = False
        self.steps_per_instant_max = _STEPS_PER_INSTANT_MAX
        self.graveyard: list[object] = []
        self.tasks: weakref.WeakSet[asyncio.Task[Any]] = weakref.WeakSet()
        self.network = Network(self, conditions)
        self._heap: list[Event] = []
        self._serial = 0
        self._orders = itertools.count(1)
        self._halted = False
        self._entered: NodeLoop | None = None
        self._cancelled_timers = 0
        self._is_purge_due = False
        self._order = array("H")
        self._order_digest = hashlib.blake2b()
        self._wire = bytearray()
        self._wire_digest = hashlib.blake2b()
        self._ordered = 0
        self._final_digest: str | None = None
        self._outside = self.stream("outside")
        self._ambient = Ambient(self)
        self._instant_steps = 0
        self._collector_was_on: bool | None = None

    # -- what scenarios use ------------------------------------------------------------------

    def stream(self, *names: object) -> Stream:
        """Return a new random stream that is determined by the world's seed and `names`."""
        return stream(self.seed, *names)

    def at(self, when: float, callback: Callable[[], object]) -> None:
        """Call `callback` at the virtual time `when`, outside any node's event loop."""
        self.push(max(when, self.now), self._outside_call, callback)

    def after(self, delay: float, callback: Callable[[], object]) -> None:
        """Call `callback` after `delay` virtual seconds, outside any node's event loop."""
        self.at(self.now + delay, callback)

    def run_until(self, when: float) -> None:
        """Run the simulation until the virtual time `when`, or until a failure is recorded."""
        self._run(when)
        if not self._halted:
            self.now = max(self.now, when)

    def run_for(self, seconds: float) -> None:
        """Advance virtual time by `seconds`; returns early when a failure is recorded."""
        self.run_until(self.now + seconds)

    def run_until_done[T](self, future: asyncio.Future[T], timeout: float) -> T:
        """Run the simulation until `future` is done, and return its result or raise its exception.

        Raises TimeoutError after `timeout` virtual seconds, and Deadlock if no event is left that
        could complete the future. Raises AssertionError if a recorded failure stops the run first.
        """
        if not future.done():
            future.add_done_callback(self._halt_for)
            self._run(self.now + timeout)
            future.remove_done_callback(self._halt_for)
        if future.done():
            return future.result()
        if self.failures:
            raise AssertionError(self.failures[0].line())
        if not self._heap:
            raise Deadlock(f"{future!r} can never complete: no event is left")
        raise TimeoutError(f"{future!r} had not completed by the simulated time t={self.now:.6f}")

    def fail(self, name: str, detail: str, node: str = "") -> None:
        """Record a rule violation, and stop the simulation.

        This never raises an exception in the node's code.
        """
        if self.closing:
            return
        failure = Failure(self.now, name, detail, node)
        self.failures.append(failure)
        self._halted = True
        self.on_failure(failure)

    @property
    def digest(self) -> str:
        """A hex digest of all network traffic, its timing, and the order in which nodes ran."""
        if self._final_digest is None:
            self._digest_all()
            both = self._order_digest.digest() + self._wire_digest.digest()
            return hashlib.blake2b(both, digest_size=16).hexdigest()
        return self._final_digest

    # -- what the engine uses ----------------------------------------------------------------

    def push(self, when: float, function: Callable[[Any], None], argument: Any) -> None:
        """Schedule `function(argument)` at a virtual time. It must not rely on a running loop."""
        self._serial = serial = self._serial + 1
        heapq.heappush(self._heap, (when, serial, function, argument))

    def push_timer(self, when: float, handle: asyncio.TimerHandle) -> None:
        """Schedule a node's timer.

        When it is due, its callback joins the queue of ready callbacks.
        """
        self._serial = serial = self._serial + 1
        heapq.heappush(self._heap, (when, serial, None, handle))

    def timer_cancelled(self) -> None:
        """Count a cancelled timer, and request a cleanup once such timers fill half of the heap."""
        self._cancelled_timers += 1
        if self._cancelled_timers >= max(_CANCELLED_TIMERS_MIN, len(self._heap) // 2):
            self._is_purge_due = True

    def _purge_timers(self) -> None:
        """Remove cancelled timers from the heap.

        This runs between callbacks, so none is charged.
        """
        self._cancelled_timers = 0
        self._is_purge_due = False
        # Filter in place, since the main loop holds a reference. (when, serial) is a total order,
        # so the rebuilt heap pops in exactly the same order.
        self._heap[:] = [e for e in self._heap if e[2] is not None or not e[3]._cancelled]
        heapq.heapify(self._heap)

    def next_order(self) -> int:
        """Return the next serial number.

        Objects use such a number as their hash, because memory addresses differ between runs.
        """
        return next(self._orders)

    def enter(self, loop: NodeLoop | None) -> None:
        """Make `loop` asyncio's running loop, or clear the running loop if it is None."""
        if loop is self._entered:
            return
        self._entered = loop
        self.current = None if loop is None else loop.node
        _set_running_loop(loop)
        if loop is not None:
            sys.set_asyncgen_hooks(*loop.generator_hooks)

    @contextmanager
    def acting(self, node: SimNode) -> Iterator[None]:
        """Treat the code in the `with` block as running on `node`, outside its event loop.

        This is used for the code of workers, for example.
        """
        self.enter(None)
        self.current = node
        try:
            yield
        finally:
            self.current = None

    def resume(self, loop: NodeLoop) -> None:
        """Resume a paused process early."""
        loop.busy_until = min(loop.busy_until, self.now)
        self._release(loop)

    def record_wire(self, kind: int, source: int, target: int, data: bytes) -> None:
        """Add one network delivery to the hash (digest) of the run."""
        wire = self._wire
        place = self._ordered + len(self._order)  # not `steps`, which also counts observers' events
        wire += _DELIVERY.pack(kind, self.now, place, source, target, len(data))
        wire += data
        if len(wire) > _WIRE_BYTES_MAX:
            self._digest_all()

    def escaped(self, what: str) -> NoReturn:
        """Report that a node has used something that is not simulated, described by `what`.

        This records a failure, and raises EscapedSimulation.
        """
        node = self.current.name if self.current is not None else ""
        self.fail("escaped", f"{what} is not simulated", node)
        raise EscapedSimulation(f"{what} is not simulated")

    def wall_time(self) -> float:
        """Return the wall-clock time of the node whose code is running."""
        skew = 0.0 if self.current is None else self.current.wall_skew_s
        return self.epoch + self.now + skew

    def local_time(self) -> float:
        """Return the monotonic time of the node whose code is running."""
        return self.now if self.current is None else self.current.monotonic()

    def ambient_bytes(self, size: int) -> bytes:
        """Return reproducible bytes that replace `os.urandom` for the running node."""
        source = self._outside if self.current is None else self.current.ambient
        return source.randbytes(size)

    # -- the main loop -----------------------------------------------------------------------

    def _run(self, until: float) -> None:
        self._take_over_collection()
        self._halted = bool(self.failures) and not self.closing
        outer_loop = asyncio_events._get_running_loop()
        outer_hooks = sys.get_asyncgen_hooks()
        with self._ambient.installed():
            try:
                self._drive(until)
            finally:
                self._entered = None
                self.current = None
                _set_running_loop(outer_loop)
                sys.set_asyncgen_hooks(*outer_hooks)

    def _drive(self, until: float) -> None:
        """Run callbacks and events until the virtual time `until`.

        This stops earlier if the world is halted, or if the queues are empty.
        """
        ready = self.ready
        heap = self._heap
        pop = heapq.heappop
        order = self._order
        run_handle = self.run_handle
        next_collection = self.steps + _COLLECT_YOUNG_STEPS
        while not self._halted:
            if ready:
                handle = ready.popleft()
                loop: NodeLoop = handle._loop  # type: ignore[attr-defined]  # private to asyncio
                if handle._cancelled or loop.dead:
                    continue
                if loop.busy_until > self.now:
                    self._hold(loop, handle)
                    continue
                if loop.held:
                    handle = _oldest_first(loop, handle)
                if loop.cost_s:
                    loop.busy_until = self.now + loop.cost_s
                if loop is not self._entered:
                    self.enter(loop)
                order.append(loop.number)
                if run_handle is None:
                    handle._run()
                else:
                    run_handle(loop, handle)
                # An exception's traceback may keep this frame: it must not keep the task in turn.
                del handle
                if self._is_purge_due:
                    self._purge_timers()
            else:
                if not heap or heap[0][0] > until:
                    return
                when, _, function, argument = pop(heap)
                if when > self.now:
                    self.now = when
                    self._instant_steps = self.steps
                if function is None:
                    if not argument._cancelled:
                        argument._scheduled = False
                        ready.append(argument)
                    continue
                function(argument)
            self.steps = steps = self.steps + 1
            if steps > next_collection:
                next_collection = steps + _COLLECT_YOUNG_STEPS
                self._housekeep()

    def _hold(self, loop: NodeLoop, handle: asyncio.Handle) -> None:
        """Delay a callback of a busy process, behind the callbacks that are already waiting."""
        if not loop.held:
            self.push(loop.busy_until, self._release, loop)
        loop.held.append(handle)

    def _release(self, loop: NodeLoop) -> None:
        """Let a process run the callbacks that have waited while it was busy or paused.

        If each callback takes virtual time, only one runs now. Otherwise, all of them run.
        """
        held = loop.held
        if loop.dead:
            held.clear()
        if not held:  # the process is dead, or was resumed early
            return
        if loop.busy_until > self.now:  # the pause was extended meanwhile
            self.push(loop.busy_until, self._release, loop)
        elif loop.cost_s:
            self.ready.appendleft(held.pop())  # `_oldest_first` will swap it for the oldest
            if held:
                self.push(self.now + loop.cost_s, self._release, loop)
        else:
            self.ready.extendleft(reversed(held))
            held.clear()

    def _housekeep(self) -> None:
        """Run Python's garbage collector at fixed steps of the simulation.

        Finalizers then run at the same point in every replay.
        """
        gc.collect(2 if self.steps % _COLLECT_ALL_STEPS < _COLLECT_YOUNG_STEPS else 1)
        if self.steps - self._instant_steps > self.steps_per_instant_max:
            self.fail("livelock", f"over {self.steps_per_instant_max} steps at one instant")
        self._digest_all()

    def _digest_all(self) -> None:
        """Add the buffered data to the run's hash.

        The data is buffered because hashing many small pieces is slow.
        """
        self._ordered += len(self._order)
        self._order_digest.update(self._order.tobytes())
        self._wire_digest.update(self._wire)
        del self._order[:], self._wire[:]

    def _outside_call(self, callback: Callable[[], object]) -> None:
        self.enter(None)
        self.current = None
        try:
            callback()
        except Exception as error:
            self.fail("scenario", f"{type(error).__name__}: {error}")

    def _halt_for(self, _: asyncio.Future[Any]) -> None:
        self._halted = True

    # -- start and end -----------------------------------------------------------------------

    def _take_over_collection(self) -> None:
        if self._collector_was_on is None:
            self._collector_was_on = gc.isenabled()
            gc.disable()
            scan_modules()  # scan first: freezing hides objects from the scan
            gc.freeze()

    def close(self) -> None:
        """Cancel all tasks and release the world, ignoring any further failures. Idempotent."""
        if self.closing:
            return
        self._final_digest = self.digest
        self.closing = True
        with warnings.catch_warnings():
            # Killed processes leave unstarted coroutines and open resources; that is no bug.
            warnings.filterwarnings("ignore", "coroutine .* was never awaited")
            warnings.simplefilter("ignore", ResourceWarning)
            tear_down(self, self._run)
            self.ready.clear()
            self._heap.clear()
            self.graveyard.clear()
            if self._collector_was_on is not None:
                gc.collect()  # collect before unfreezing, to scan only the world's own objects
        if self._collector_was_on is not None:
            gc.unfreeze()
            if self._collector_was_on:
                gc.enable()

    def abandon(self) -> None:
        """Close the world without any cleanup, for a process that is about to exit."""
        self._final_digest = self.digest
        self.closing = True

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.close()


def _oldest_first(loop: NodeLoop, handle: asyncio.Handle) -> asyncio.Handle:
    """Add a callback to a process's waiting callbacks, and return the oldest of them.

    This preserves their order, as a real event loop does.
    """
    loop.held.append(handle)
    while (first := loop.held.popleft())._cancelled:
        pass
    return first


def tear_down(world: World, run: Callable[[float], None]) -> None:
    """End every task quietly, including those of crashed nodes.

    Otherwise the garbage collector would close suspended coroutines at some later time, and their
    `finally` blocks would raise errors during another test. So dead loops are revived, every task
    is cancelled, and the world runs on for a limited time. A revived loop has lost its timers, so a
    `finally` block may wait forever: each further round of cancellation ends one such wait. Tasks
    that still remain are closed by force. Nothing is checked or recorded any more.
    """
    loops = [node.loop for node in world.nodes.values() if node.loop is not None]
    buried = [grave for grave in world.graveyard if isinstance(grave, tuple)]
    loops += [loop for loop, _ in buried if loop not in loops]
    for loop in loops:
        loop.dead = False
        loop.busy_until = loop.cost_s = 0.0
    for seconds in _ROUNDS_S:
        tasks = _tasks(world, loops)
        if not tasks and not gc.collect():
            break
        for task in tasks:
            task.cancel()
        run(world.now + seconds)
    for task in _tasks(world, loops):
        _close(task)
    for loop in loops:
        loop.dead = True


def _tasks(world: World, loops: list[NodeLoop]) -> list[asyncio.Task[Any]]:
    """List the unfinished tasks, grouped by loop and oldest first.

    Tasks of processes that started during the teardown, such as scheduled restarts, come last.
    """
    rank: dict[object, int] = {loop: number for number, loop in enumerate(loops)}
    left = [
        (rank.get(task.get_loop(), len(rank)), hash(task), task)
        for task in world.tasks
        if not task.done()
    ]
    return [task for _, _, task in sorted(left)]


def _close(task: asyncio.Task[Any]) -> None:
    """Close a task's coroutine, and every coroutine that it is awaiting.

    Closing is repeated if a coroutine awaits something again while it is being closed.
    """
    task._log_destroy_pending = False  # type: ignore[attr-defined]  # private to asyncio
    chain: list[Coroutine[Any, Any, Any]] = []
    link: Any = task.get_coro()
    while link is not None:
        if isinstance(link, Coroutine | Generator):
            chain.append(link)  # type: ignore[arg-type]  # both can be closed
        link = getattr(link, "cr_await", None) or getattr(link, "gi_yieldfrom", None)
    for coroutine in reversed(chain):
        for _ in range(_CLOSES_MAX):
            with suppress(BaseException):
                coroutine.close()
                break
