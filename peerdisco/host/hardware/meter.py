"""The real `Meter`: CPU and memory of this process, of its descendants and of the machine.

Processes are read only on request, in a thread. A process that has ended is still counted: the
system adds its CPU time to the children's time of the process that waits for it.
"""

from __future__ import annotations

import asyncio
import math
import os
import sys
import time
from collections import defaultdict, deque
from collections.abc import Collection, Iterator
from contextlib import suppress
from typing import TYPE_CHECKING

from peerdisco.machine import MachineUsage

if TYPE_CHECKING:
    import psutil

AGE_S = 1.0
"""How long a measurement is reused."""
LAG_INTERVAL_S = 1.0
LAGS_MAX = 60
FOREIGN_S = 300.0
"""How long a process that is not ours is skipped; not forever, since ids are reused."""
STAT_BYTES_MAX = 4096

_TIMES, _RESIDENT = slice(11, 15), 21
"""Fields of /proc/PID/stat, counted after the program's name."""


class HostMeter:
    """Measures this process and its machine. The children in `movers` count as the node itself."""

    def __init__(self, movers: Collection[int] = ()) -> None:
        self._movers = movers
        self._lags: deque[float] = deque(maxlen=LAGS_MAX)
        self._tree = ProcessTree()
        self._measuring = asyncio.Lock()
        self._latest = MachineUsage()
        self._measured_at = -math.inf

    async def run(self) -> None:
        loop = asyncio.get_running_loop()
        while True:
            due = loop.time() + LAG_INTERVAL_S
            await asyncio.sleep(LAG_INTERVAL_S)
            self._lags.append(max(0.0, loop.time() - due))

    async def measure(self) -> MachineUsage:
        loop = asyncio.get_running_loop()
        async with self._measuring:
            if loop.time() >= self._measured_at + AGE_S:
                self._latest = await asyncio.to_thread(self._read, max(self._lags, default=0.0))
                self._measured_at = loop.time()
        return self._latest

    def _read(self, lag_s: float) -> MachineUsage:
        import psutil  # imported late: an unmonitored node never needs it

        try:
            own, memory = psutil.Process(), psutil.virtual_memory()
            own_bytes = own.memory_info().rss
            tasks_cpu_s, tasks_bytes = self._tree.measure(tuple(self._movers))
        except (psutil.Error, OSError):  # no /proc, or no descriptor left
            return self._latest
        return MachineUsage(
            node_cpu_s=time.process_time() + self._tree.apart_cpu_s,
            node_memory_bytes=own_bytes + self._tree.apart_bytes,
            tasks_cpu_s=tasks_cpu_s,
            tasks_memory_bytes=tasks_bytes,
            cpus=psutil.cpu_count() or 0,
            memory_bytes=memory.total,
            memory_available_bytes=memory.available,
            loop_lag_s=lag_s,
        )


class ProcessTree:
    """The descendants of this process. Other processes are read once, not at each measurement."""

    def __init__(self) -> None:
        self._own: dict[int, psutil.Process] = {}
        """Our descendants; parents come before their children."""
        self._foreign: set[int] = set()
        self._foreign_until = -math.inf
        self._cpu_s = 0.0
        self._escaped_s = 0.0
        """CPU time of processes that have ended without a parent of ours waiting for them."""
        self._apart: dict[int, float] = {}
        self.apart_cpu_s, self.apart_bytes = 0.0, 0

    def measure(self, apart: Collection[int] = ()) -> tuple[float, int]:
        """The descendants' CPU seconds so far, which never fall, and their resident bytes.

        What the processes `apart` use goes to `apart_cpu_s` and `apart_bytes` instead.
        """
        import psutil

        self._discover()
        # Parents first: the time of a child that ends meanwhile is missed once, not counted twice.
        mine = os.times()
        cpu_s, memory_bytes, is_complete = mine.children_user + mine.children_system, 0, True
        before, self._apart, self.apart_bytes = self._apart, {}, 0
        for process in list(self._own.values()):
            try:
                seconds, resident_bytes = _use_of(process)
                cpu_s, memory_bytes = cpu_s + seconds, memory_bytes + resident_bytes
                if process.pid in apart:
                    self._apart[process.pid] = seconds
                    self.apart_cpu_s += seconds - before.get(process.pid, 0.0)
                    self.apart_bytes += resident_bytes
            except (psutil.Error, OSError):
                is_complete = False
                self._own.pop(process.pid, None)
        cpu_s, memory_bytes = cpu_s - self.apart_cpu_s, memory_bytes - self.apart_bytes
        if is_complete:
            self._escaped_s = max(self._escaped_s, self._cpu_s - cpu_s)
        self._cpu_s = max(self._cpu_s, cpu_s + self._escaped_s)
        return self._cpu_s, memory_bytes

    def _discover(self) -> None:
        import psutil

        if time.monotonic() >= self._foreign_until:
            self._own, self._foreign = {}, set()
            self._foreign_until = time.monotonic() + FOREIGN_S
        living = set(psutil.pids())
        own = {pid: process for pid, process in self._own.items() if pid in living}
        children: defaultdict[int, list[psutil.Process]] = defaultdict(list)
        for pid in living - self._foreign - own.keys():
            with suppress(psutil.Error):
                process = psutil.Process(pid)
                children[process.ppid()].append(process)

        def below(pid: int) -> Iterator[psutil.Process]:
            waiting = deque(children.pop(pid, ()))
            while waiting:
                yield (child := waiting.popleft())
                waiting += children.pop(child.pid, ())

        for parent in (os.getpid(), *own):
            own.update((child.pid, child) for child in below(parent))
        self._own, self._foreign = own, living - own.keys()


def _use_of(process: psutil.Process) -> tuple[float, int]:
    """The CPU time of a process and of the children that it has waited for; its resident bytes.

    On Linux one file has both: reading it takes half of psutil's time, which adds up over hundreds.
    """
    if sys.platform != "linux":
        return sum(process.cpu_times()[:4]), process.memory_info().rss
    with open(f"/proc/{process.pid}/stat", "rb", buffering=0) as file:
        fields = file.read(STAT_BYTES_MAX).rpartition(b")")[2].split()
    seconds = sum(map(int, fields[_TIMES])) / os.sysconf("SC_CLK_TCK")
    return seconds, int(fields[_RESIDENT]) * os.sysconf("SC_PAGE_SIZE")
