"""A simulated machine, with an address, clocks, disks and one main process.

The disks outlive the process.

`boot` starts a process with its own event loop. `kill` is `kill -9`: the kernel still runs,
resets the connections and keeps its page cache. After `cut_power` no packet is sent, and data that
was not synced may be lost. Either way the dead process's tasks stay referenced until the world
ends: dropping them would run `finally` blocks, which no crash ever does.
"""

import asyncio
import contextvars
from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any, cast

from peerdisco_sim.network.addresses import node_ip
from peerdisco_sim.network.sockets import Ports
from peerdisco_sim.streams import Stream
from peerdisco_sim.world.failures import describe
from peerdisco_sim.world.loop import NodeLoop

if TYPE_CHECKING:
    from peerdisco_sim.network.tcp import End
    from peerdisco_sim.world.world import World

_UPTIME_S_MAX = 1_000_000.0


class Device:
    """A part of a simulated machine that survives the end of its process, such as a disk.

    Metadata stores and the process table are devices too. A power cut calls both methods, which do
    nothing by default.
    """

    def process_died(self) -> None:
        """Handle the end of the machine's process, while the kernel keeps running."""

    def power_failed(self) -> None:
        """Handle a power cut by discarding all volatile state."""


class SimNode:
    """One simulated machine.

    Attributes:
        name: Host name, unique in the world.
        number: From 1, in order of creation.
        boot_number: How many processes were started here.
        kernel_boot: How often the machine was switched on, from 1.
        loop: The loop of the newest process, None before the first.
        main: The main task of the newest process.
        wall_skew_s: How far its wall clock is ahead of the world's.
        clock_rate: How fast its monotonic clock runs.
        devices: What survives the process, by kind.
    """

    def __init__(self, world: World, name: str, *, drift_ppm: float = 0.0, skew_s: float = 0.0):
        self.world = world
        self.name = name
        self.number = len(world.nodes) + 1
        self.ip = node_ip(self.number)
        self.boot_number = 0
        self.kernel_boot = 1
        self.is_powered = True
        self.loop: NodeLoop | None = None
        self.main: asyncio.Task[Any] | None = None
        self.wall_skew_s = skew_s
        self.clock_rate = 1.0 + drift_ppm * 1e-6
        self.clock_offset = world.stream(name, "uptime").uniform(0.0, _UPTIME_S_MAX)
        self.segment_draws = world.stream(name, "segments")
        self.udp_ports = Ports()
        self.tcp_ports = Ports()
        self.ends: dict[End, None] = {}
        self.devices: dict[str, Device] = {}
        self._streams_of_boot: dict[str, Stream] = {}
        world.nodes[name] = world.network.hosts[self.ip] = self

    def __repr__(self) -> str:
        return f"<SimNode {self.name} {self.ip}>"

    @property
    def is_running(self) -> bool:
        """Whether a process is running on this machine."""
        return self.loop is not None and not self.loop.dead

    def device[T: Device](self, name: str, create: Callable[[], T]) -> T:
        """Return the device with this name, calling `create` on first use."""
        if name not in self.devices:
            self.devices[name] = create()
        return cast("T", self.devices[name])

    # -- clocks and randomness ---------------------------------------------------------------

    def monotonic(self) -> float:
        return self.world.now * self.clock_rate + self.clock_offset

    def wall_time(self) -> float:
        """Return this machine's wall-clock time, in seconds since the epoch."""
        return self.world.epoch + self.world.now + self.wall_skew_s

    def stream(self, name: str) -> Stream:
        """Return this machine's random number generator with the given name.

        Its seed is derived from `seed/node/boot/name`, and it is cached until the next boot.
        """
        if name not in self._streams_of_boot:
            self._streams_of_boot[name] = self.world.stream(self.name, self.boot_number, name)
        return self._streams_of_boot[name]

    @property
    def ambient(self) -> Stream:
        """The random stream that replaces the operating system's randomness for libraries."""
        return self.stream("ambient")

    # -- processes ---------------------------------------------------------------------------

    def boot[T](self, main: Callable[[], Coroutine[Any, Any, T]]) -> asyncio.Task[T]:
        """Start a process that runs `main`. When it exits, its sockets and workers are closed.

        An unhandled exception in `main` is a failure of the world.
        """
        task = self.run(main)
        task.add_done_callback(self._main_ended)
        return task

    def run[T](self, main: Callable[[], Coroutine[Any, Any, T]]) -> asyncio.Task[T]:
        """Start a process like `boot`, but raise its exceptions in whoever awaits the task."""
        assert not self.is_running, f"{self.name} runs already"
        if not self.is_powered:
            self.is_powered = True
            self.kernel_boot += 1
        self.boot_number += 1
        self._streams_of_boot.clear()
        self.loop = NodeLoop(self)
        self.main = task = self.spawn(main())
        return task

    def spawn[T](self, coroutine: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Start a task in the machine's running process, from outside that process."""
        assert self.loop is not None
        assert not self.loop.dead, f"{self.name} is down"
        return contextvars.Context().run(self.loop.create_task, coroutine)

    def _main_ended(self, task: asyncio.Task[Any]) -> None:
        if not task.cancelled() and (error := task.exception()) is not None:
            context = {"message": "main coroutine failed", "exception": error}
            self.world.fail("main failed", describe(context), self.name)
        if task.get_loop() is self.loop and not self.world.closing:
            self.kill()

    # -- faults ------------------------------------------------------------------------------

    def pause(self, seconds: float) -> None:
        """Give the process no CPU for a while, as SIGSTOP or a long garbage collection would."""
        if self.loop is not None:
            self.loop.busy_until = max(self.loop.busy_until, self.world.now + seconds)

    def slow_down(self, seconds_per_step: float) -> None:
        """Make every callback of the process take this much virtual time. Pass 0 to undo that."""
        if self.loop is not None:
            self.loop.cost_s = seconds_per_step

    def stop(self) -> None:
        """Ask the process to end, as SIGTERM does.

        Asking again changes nothing: a second SIGTERM ends a real daemon at once, which `kill`
        models.
        """
        if self.main is not None and not self.main.cancelling():
            self.main.cancel()

    def kill(self) -> None:
        """End the process at once, as `kill -9` does. Idempotent."""
        if not self.is_running:
            return
        self._bury()
        for end in list(self.ends):
            end.reset()
        for device in self.devices.values():
            device.process_died()

    def cut_power(self) -> None:
        """Switch the machine off at once. Idempotent."""
        if not self.is_powered:
            return
        self._bury()
        self.is_powered = False
        for end in list(self.ends):
            end.vanish()
        for device in self.devices.values():
            device.process_died()
            device.power_failed()

    def _bury(self) -> None:
        loop = self.loop
        if loop is None or loop.dead:
            return
        self.world.graveyard.append((loop, sorted(asyncio.all_tasks(loop), key=hash)))
        loop.dead = True
        self.udp_ports.clear()
        self.tcp_ports.clear()
