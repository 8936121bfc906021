"""Checks how nodes behave as processes: their logs, leaked resources and queue sizes.

N1  no node logs an error or an exception; the world itself reports unhandled ones
N2  a node that was asked to stop leaves no task, no socket and no timer
N5  heaps and queues stay bounded
N7  no request of a client ends in a 500 (the client reports that)
N8  nothing that is sent names a folder of the installation, on which the run would then depend
"""

import asyncio
import re

from peerdisco.node.assembly import Node
from peerdisco_sim.checkers import taps
from peerdisco_sim.run.arena import Checker
from peerdisco_sim.run.daemon import HTTP_PORT, PEER_PORT
from peerdisco_sim.world.disk import DEVICE_ERRNOS, SimDisk
from peerdisco_sim.world.installation import path_in
from peerdisco_sim.world.recorder import TimedEvent

EXPECTED_ERRORS = re.compile(
    r"event=corrupt_copy|: 400, message:|^Unhandled exception: InvalidStateError"
)
"""Errors that may be logged: those caused by a fault, by invalid HTTP from an outside host, or by
aiohttp's server while it stops. The real daemon filters the last two out of its log
(`host.logs._is_worth_logging`)."""

HEAP_MAX = 200_000
INTERVAL_S = 1.0
TRAFFIC_WAITING_MAX = 20_000


class HygieneChecker(Checker):
    """Checks that nodes log no errors, leak nothing at shutdown, and keep queues bounded.

    It also checks that no message contains a path of this peerdisco installation.

    These are the rules N1, N2, N5 and N8.
    """

    def begin(self) -> None:
        self._arena.recorder.subscribe(self._on_event)
        self._arena.world.after(INTERVAL_S, self._check_queues)
        # The world buffers all bytes for its digest, so one search covers many messages.
        taps.before(
            self._arena.world, "_digest_all", lambda: self._check_sent(self._arena.world._wire)
        )
        self._arena.observe(self._observe)

    def at_rest(self) -> None:
        """Check that the run's last messages contain no paths of this installation.

        See rule N8.
        """
        self._check_sent(self._arena.world._wire)

    def _observe(self, _name: str, node: Node) -> None:
        """Check each call that a node sends for paths of this peerdisco installation.

        Calls must be checked before they are sent, because WebSocket masking hides their content on
        the network. See rule N8.
        """
        taps.before(node.peers, "call", lambda _to, _method, body, **_: self._check_sent(body))

    def _check_sent(self, data: bytes | bytearray) -> None:
        if folder := path_in(data):
            self._arena.fail("N8 path sent", f"{folder}; see peerdisco_sim/world/installation.py")

    def _on_event(self, event: TimedEvent) -> None:
        if event.kind == "down" and event.detail == "stopped":
            self._check_shutdown(event.node)
        is_error = event.kind == "log" and event.data.get("level") in ("ERROR", "CRITICAL")
        if is_error and not EXPECTED_ERRORS.search(event.detail) and not self._is_disk_error(event):
            self._arena.fail("N1 logged an error", event.detail, event.node)

    def _is_disk_error(self, event: TimedEvent) -> bool:
        """Return True if a log event reports an I/O error of a disk that has just failed."""
        machine = self._arena.world.nodes.get(event.node)
        disk = machine.devices.get("disk") if machine is not None else None
        if not isinstance(disk, SimDisk) or not disk.has_just_failed:
            return False
        return any(f"[Errno {number}]" in event.detail for number in DEVICE_ERRNOS)

    def _check_shutdown(self, name: str) -> None:
        """Check that a stopping daemon leaves no tasks, ports or timers behind.

        See rule N2.
        """
        machine = self._arena.cluster.node(name)
        loop = asyncio.get_running_loop()
        me = asyncio.current_task()
        # On a real machine `asyncio.run` finishes cancelled tasks, handlers that aiohttp has not
        # stopped in time, and their children.
        tasks = [task for task in asyncio.all_tasks() if task is not me]
        handlers = [task for task in tasks if describe(task).startswith("RequestHandler.")]
        ending = dict.fromkeys([*handlers, *(task for task in tasks if task.cancelling())])
        waiting = list(ending)
        while waiting:
            children = [task for task in children_of(waiting.pop()) if task not in ending]
            ending.update(dict.fromkeys(children))
            waiting += children
        tasks = [task for task in tasks if task not in ending]
        if tasks:
            # `min` keeps the message reproducible, since the tasks come from a set.
            self._arena.fail("N2 tasks left", f"{len(tasks)}: {min(map(describe, tasks))}", name)
        bound = [*machine.udp_ports._bound, *machine.tcp_ports._bound]
        ports = [address for address in bound if address[1] in (PEER_PORT, HTTP_PORT)]
        if ports:
            self._arena.fail("N2 ports left", f"{ports}", name)
        timers = [
            handle
            for _, _, function, handle in self._arena.world._heap
            if function is None and handle._loop is loop and not handle._cancelled
        ]
        # aiohttp keeps this timer for a connection that arrives while its server stops.
        timers = [
            timer for timer in timers if "RequestHandler._process_keepalive" not in repr(timer)
        ]
        if timers and not handlers:
            self._arena.fail("N2 timers left", f"{len(timers)}: {timers[0]!r}", name)

    def _check_queues(self) -> None:
        """Check that heaps and queues stay bounded, once per virtual second.

        See rule N5.
        """
        arena = self._arena
        world = self._arena.world
        if len(world._heap) > HEAP_MAX:
            arena.fail("N5 heap", f"{len(world._heap)} events wait")
        for name, node in arena.nodes(arena.cluster.names).items():
            queues = {
                "frames": (len(node.groups._inbox), node.groups._config.inbox_frames_max),
                "rumours": (len(node.membership._core._queue), TRAFFIC_WAITING_MAX),
            }
            for what, (length, limit) in queues.items():
                if length > limit:
                    arena.fail(
                        "N5 queue", f"{length} {what} are queued, the limit is {limit}", name
                    )
        world.after(INTERVAL_S, self._check_queues)


def describe(task: asyncio.Task[object]) -> str:
    """Describe a task by its coroutine stack, outermost coroutine first."""
    return " > ".join(
        getattr(coroutine, "__qualname__", type(coroutine).__name__) for coroutine in _stack(task)
    )


def children_of(task: asyncio.Task[object]) -> list[asyncio.Task[object]]:
    """Return the child tasks of the task groups that a task is currently inside."""
    frames = [
        frame for coroutine in _stack(task) if (frame := getattr(coroutine, "cr_frame", None))
    ]
    groups = [
        value
        for frame in frames
        for value in frame.f_locals.values()
        if isinstance(value, asyncio.TaskGroup)
    ]
    return [child for group in groups for child in group._tasks]


def _stack(task: asyncio.Task[object]) -> list[object]:
    """Return the coroutine stack of a task, followed by the object that the task awaits."""
    stack = []
    inner: object = task.get_coro()
    while inner is not None:
        stack.append(inner)
        inner = getattr(inner, "cr_await", None)
    return stack
