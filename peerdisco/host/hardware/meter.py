"""Measures the CPU time and memory of the daemon, its descendants and the whole machine.

Measurements are taken on request, in a thread. The CPU time of a process that has exited still
counts, because the system adds it to the children's time of the parent that waited for it.
"""

import asyncio
import math
import os
import sys
import time
from collections import defaultdict, deque
from collections.abc import Collection
from contextlib import suppress
from typing import TYPE_CHECKING

from peerdisco.machine import MachineUsage
from peerdisco_common.background import loop_time

if TYPE_CHECKING:
    import psutil

AGE_S = 1.0
"""How long a measurement is reused."""
LAG_INTERVAL_S = 1.0
LAGS_MAX = 60
FOREIGN_S = 300.0
"""How long an unrelated process is skipped. This is limited because process IDs are reused."""
STAT_BYTES_MAX = 4096

# Fields of /proc/PID/stat, counted after the program's name.
_CPU_TIMES = slice(11, 15)
_RESIDENT_PAGES = 21


class HostMeter:
    """Measures the CPU time and memory of a real node's processes. Implements `Meter`.

    Args:
        movers: The current process IDs of the node's data transfer processes. Their usage counts
            towards the node, not its tasks.
    """

    def __init__(self, movers: Collection[int] = ()) -> None:
        self._movers = movers
        self._lags: deque[float] = deque(maxlen=LAGS_MAX)
        self._tree = ProcessTree()
        self._lock = asyncio.Lock()
        self._latest = MachineUsage()
        self._measured_at = -math.inf

    async def run(self) -> None:
        while True:
            due = loop_time() + LAG_INTERVAL_S
            await asyncio.sleep(LAG_INTERVAL_S)
            self._lags.append(max(0.0, loop_time() - due))

    async def measure(self) -> MachineUsage:
        async with self._lock:
            if loop_time() >= self._measured_at + AGE_S:
                self._latest = await asyncio.to_thread(self._read, max(self._lags, default=0.0))
                self._measured_at = loop_time()
        return self._latest

    def _read(self, lag_s: float) -> MachineUsage:
        import psutil  # imported late: an unmonitored node never needs it

        try:
            daemon = psutil.Process()
            memory = psutil.virtual_memory()
            daemon_bytes = daemon.memory_info().rss
            tasks_cpu_s, tasks_bytes = self._tree.measure(tuple(self._movers))
        except psutil.Error, OSError:  # there is no /proc, or no free descriptor
            return self._latest
        return MachineUsage(
            node_cpu_s=time.process_time() + self._tree.movers_cpu_s,
            node_memory_bytes=daemon_bytes + self._tree.movers_bytes,
            tasks_cpu_s=tasks_cpu_s,
            tasks_memory_bytes=tasks_bytes,
            cpus=psutil.cpu_count() or 0,
            memory_bytes=memory.total,
            memory_available_bytes=memory.available,
            loop_lag_s=lag_s,
        )


class ProcessTree:
    """Tracks the descendants of this process, and sums their CPU time and memory.

    Attributes:
        movers_cpu_s: The total CPU time of all movers (data transfer processes) so far, as of the
            last `measure`.
        movers_bytes: The resident memory of the movers at the last `measure`.
    """

    def __init__(self) -> None:
        self._descendants: dict[int, psutil.Process] = {}
        """The descendants by process ID. Parents come before their children."""
        self._foreign: set[int] = set()
        """The IDs of unrelated processes, which need not be read again at each measurement."""
        self._foreign_until = -math.inf
        self._cpu_s = 0.0
        self._escaped_s = 0.0
        """The CPU time of descendants that exited without being waited for inside the tree."""
        self._cpu_s_by_mover: dict[int, float] = {}
        self.movers_cpu_s = 0.0
        self.movers_bytes = 0

    def measure(self, movers: Collection[int] = ()) -> tuple[float, int]:
        """Return the total CPU seconds and resident bytes of this process's descendants.

        The CPU time never decreases.

        The data transfer processes, whose IDs are in `movers`, are counted in `movers_cpu_s` and
        `movers_bytes` instead.
        """
        import psutil

        self._discover()
        # Parents are read first. If a child exits in between, its time is then missed once. In the
        # other order it would be counted twice.
        times = os.times()
        cpu_s = times.children_user + times.children_system
        memory_bytes = 0
        is_complete = True
        previous_cpu_s_by_mover = self._cpu_s_by_mover
        self._cpu_s_by_mover = {}
        self.movers_bytes = 0
        for process in list(self._descendants.values()):
            try:
                seconds, resident_bytes = _measure_process(process)
            except psutil.Error, OSError:
                is_complete = False
                self._descendants.pop(process.pid, None)
                continue
            cpu_s += seconds
            memory_bytes += resident_bytes
            if process.pid in movers:
                self._cpu_s_by_mover[process.pid] = seconds
                self.movers_cpu_s += seconds - previous_cpu_s_by_mover.get(process.pid, 0.0)
                self.movers_bytes += resident_bytes
        cpu_s -= self.movers_cpu_s
        memory_bytes -= self.movers_bytes
        # If a complete sum has dropped, an orphan has exited and taken its CPU time along.
        if is_complete:
            self._escaped_s = max(self._escaped_s, self._cpu_s - cpu_s)
        self._cpu_s = max(self._cpu_s, cpu_s + self._escaped_s)
        return self._cpu_s, memory_bytes

    def _discover(self) -> None:
        """Add new descendants, and forget those that have exited."""
        import psutil

        if time.monotonic() >= self._foreign_until:
            self._descendants = {}
            self._foreign = set()
            self._foreign_until = time.monotonic() + FOREIGN_S
        living = set(psutil.pids())
        descendants = {pid: process for pid, process in self._descendants.items() if pid in living}
        new_children: defaultdict[int, list[psutil.Process]] = defaultdict(list)
        for pid in living - self._foreign - descendants.keys():
            with suppress(psutil.Error):
                process = psutil.Process(pid)
                new_children[process.ppid()].append(process)
        for parent in (os.getpid(), *descendants):
            queue = deque(new_children.pop(parent, ()))
            while queue:
                child = queue.popleft()
                descendants[child.pid] = child
                queue += new_children.pop(child.pid, ())
        self._descendants = descendants
        self._foreign = living - descendants.keys()


def _measure_process(process: psutil.Process) -> tuple[float, int]:
    """Return a process's CPU seconds, including its reaped children, and its resident bytes."""
    if sys.platform != "linux":
        return sum(process.cpu_times()[:4]), process.memory_info().rss
    # Reading this one file takes half of psutil's time, which matters with hundreds of processes.
    with open(f"/proc/{process.pid}/stat", "rb", buffering=0) as file:
        fields = file.read(STAT_BYTES_MAX).rpartition(b")")[2].split()
    seconds = sum(map(int, fields[_CPU_TIMES])) / os.sysconf("SC_CLK_TCK")
    return seconds, int(fields[_RESIDENT_PAGES]) * os.sysconf("SC_PAGE_SIZE")
