"""Applies the faults of `run/faults.py` to real processes, with the same names and parameters.

A fault that this machine or this module cannot inject raises `Skipped` with the reason.
"""

import collections
import random
import signal
import time
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path

from peerdisco.host.movers.pool import MODULE as MOVER
from peerdisco_dht.blobs.blob_store import BLOBS, file_path
from peerdisco_dht.blobs.identity import chunk_list_of
from peerdisco_sim.real.abilities import Abilities
from peerdisco_sim.real.cluster import RealCluster
from peerdisco_sim.real.daemons import Daemon
from peerdisco_sim.real.descendants import Descendant, runs, send
from peerdisco_sim.real.namespaces import Host
from peerdisco_sim.real.targets import NotNow, RealTargetResolver, Skipped
from peerdisco_sim.run.faults import FAULTS
from peerdisco_sim.run.schedule import Fault, Value
from peerdisco_sim.world.disk import ERROR_GRACE_S

type Params = Mapping[str, Value]
type Later = Callable[[float, Callable[[], None]], None]
"""`later(seconds, action)` schedules an action."""

IMPOSSIBLE = {
    "crash_at_step": "no real disk counts its steps",
    "slow": "needs a CPU quota",
    "clock_jump": "the clock belongs to the whole machine",
    "clog": "needs a queue in the network (tc netem)",
    "tcp_blocked": "the rules of the test's firewall do not tell TCP from UDP",
    "disk_read_only": "`disk_error` already makes a real disk refuse writes",
    "folder_read_only": "needs a mount inside the data directory",
    "no_inodes": "needs a file system with few inodes",
    "udp_blocked": "the rules of the test's firewall do not tell TCP from UDP",
    "disk_stalled": "needs a FUSE file system",
    "disk_slow": "needs a FUSE file system",
    "disk_restore": "the files of a running node cannot be copied atomically",
    "disk_loss": "from outside, the last good copies of small blobs are unknown",
    "file_loss": "from outside, the last good copies are unknown",
    "reclaim": "all nodes are equal here",
    "worker_leak": "needs a limit on the memory of workers",
    "worker_lie": "a real worker reports its actual progress",
    "worker_slow": "needs a CPU quota",
}
"""Faults that are not injected into real processes, with the reasons."""

BEYOND_LOSS = ("latency_s_max", "duplicate", "reorder", "bytes_per_s")
UNUSED: Mapping[str, tuple[str, ...]] = {
    "degrade": BEYOND_LOSS,
    "bad_link": BEYOND_LOSS,
    "disk_error": ("what",),
    "bit_rot": ("last_copy",),
    "worker_crash": ("chance",),
    "worker_hang": ("chance",),
    "mover_crash": ("chance", "for_s"),
    "mover_hang": ("chance",),
}
"""The fault parameters that have no effect on real daemons.

Packets can only be lost, a worker fault hits one worker once, a failed disk refuses everything, and
the last good copy of a blob is never corrupted.
"""

TASK_DEPTH_MAX = 3
"""The deepest level of a daemon's own descendants; deeper ones were started by tasks."""
NODES_MORE_MAX = 2
SUPERVISOR_S = 1.0

GOOD_ELSEWHERE_MIN = 2
SETTLED_S = 5.0
"""The minimum age at which a blob's file counts as a copy. A newer file may lack its index row."""


class RealInjector:
    """Injects faults into a real cluster.

    Args:
        later: Schedules the end of a fault.
        draws: Makes choices that a schedule leaves open.
        may_end_task: Called before a daemon's descendant is killed; it may refuse.

    Attributes:
        expected_down: Daemons that are down because of a fault.
        depths: Counts of killed descendants of daemons, by depth.
    """

    def __init__(
        self,
        cluster: RealCluster,
        abilities: Abilities,
        targets: RealTargetResolver,
        later: Later,
        draws: random.Random,
        may_end_task: Callable[[], bool] = lambda: True,
    ) -> None:
        self.expected_down: dict[str, None] = {}
        self.depths: collections.Counter[int] = collections.Counter()
        self._may_end_task = may_end_task
        self._hanging: list[Descendant] = []
        self._refuses_until: dict[str, float] = {}
        self._full: set[str] = set()
        self._cluster = cluster
        self._abilities = abilities
        self._targets = targets
        self._later = later
        self._draws = draws
        self._corruption = Corruption(draws)
        self._nodes_max = len(cluster.daemons) + NODES_MORE_MAX

    def inflict(self, fault: Fault) -> str:
        """Inject a fault, and return the nodes that it affects.

        Raises Skipped if the fault cannot be injected.
        """
        kind = FAULTS.get(fault.kind)
        if kind is None:
            raise Skipped("unknown kind of fault")
        if fault.kind not in KINDS:
            raise Skipped(
                IMPOSSIBLE.get(
                    fault.kind, "this kind of fault is not supported with real processes"
                )
            )
        names = self._targets.find(fault.target) if kind.needs_target else []
        daemons = [self._cluster.daemons[name] for name in names]
        hit = KINDS[fault.kind](self, daemons, {**kind.params, **fault.params})
        return hit or ", ".join(names)

    def left_out(self, fault: Fault) -> str:
        """Return the comma-separated names of the fault's parameters that were ignored."""
        asked = {**FAULTS[fault.kind].params, **fault.params}
        names = (*UNUSED.get(fault.kind, ()), "after_s")
        return ", ".join(name for name in names if asked.get(name))

    def may_end(self, name: str, quiet_s: float = 0.0) -> bool:
        """Return True if a daemon may exit by itself, because its disk fails or recently failed.

        `quiet_s` is the time since the daemon's last log line. It lets a late check use the time at
        which the daemon really exited.
        """
        return time.monotonic() - quiet_s < self._refuses_until.get(name, 0.0)

    def supervise(self, daemon: Daemon) -> None:
        """Restart a daemon that exited because its disk rejected a write."""
        self.expected_down[daemon.name] = None
        self._later(SUPERVISOR_S, lambda: self._start(daemon))

    def heal(self) -> None:
        """Revert all faults, and restart the daemons that are down."""
        for worker in self._hanging:
            send(worker, signal.SIGCONT)
        for daemon in self._cluster.daemons.values():
            if daemon.disk is not None:
                self._empty_disk(daemon)
            if daemon.host is not None:
                daemon.host.heal()
            self._start(daemon)

    # -- processes and machines --------------------------------------------------------------

    def _kill(self, daemons: list[Daemon], params: Params) -> None:
        self._take_down(daemons, params, Daemon.kill)

    def _power_cut(self, daemons: list[Daemon], params: Params) -> None:
        if self._abilities.no_power:
            raise Skipped(self._abilities.no_power)
        self._take_down(daemons, params, Daemon.cut_power)

    def _stop(self, daemons: list[Daemon], params: Params) -> None:
        self._take_down(daemons, params, Daemon.stop)

    def _take_down(
        self, daemons: list[Daemon], params: Params, how: Callable[[Daemon], object]
    ) -> None:
        running = [daemon for daemon in daemons if daemon.is_running]
        if not running:
            raise NotNow("down already")
        for daemon in running:
            self.expected_down[daemon.name] = None
            how(daemon)
            back_s = float(params["back_s"])
            if back_s >= 0:
                self._later(back_s, lambda daemon=daemon: self._start(daemon))  # type: ignore[misc]  # mypy does not infer defaults of lambdas

    def _start(self, daemon: Daemon) -> None:
        daemon.restart()
        self.expected_down.pop(daemon.name, None)

    def _pause(self, daemons: list[Daemon], params: Params) -> None:
        awake = [daemon for daemon in daemons if daemon.is_running and not daemon.is_paused]
        if not awake:
            raise NotNow("the target nodes are already down or paused")
        for daemon in awake:
            daemon.pause()
            self._later(float(params["for_s"]), daemon.resume)

    def _join(self, _: list[Daemon], __: Params) -> None:
        if len(self._cluster.daemons) >= self._nodes_max:
            raise Skipped("the maximum number of nodes has joined")
        self._cluster.add()

    # -- network -----------------------------------------------------------------------------

    def _partition(self, daemons: list[Daemon], params: Params) -> None:
        inside = self._hosts(daemons)
        outside = self._hosts(self._others(daemons))
        if params["clients"] and self._cluster.client_host is not None:
            outside.append(self._cluster.client_host)
        self._cut(inside, outside, params)
        self._cut(outside, inside, params)

    def _one_way(self, daemons: list[Daemon], params: Params) -> None:
        inside = self._hosts(daemons)
        outside = self._hosts(self._others(daemons))
        sources, receivers = (inside, outside) if params["mute"] else (outside, inside)
        self._cut(sources, receivers, params)

    def _cut_link(self, daemons: list[Daemon], params: Params) -> None:
        victim = self._hosts(daemons[:1])
        other = self._hosts([self._draws.choice(self._others(daemons[:1]))])
        self._cut(victim, other, params)
        self._cut(other, victim, params)

    def _swizzle(self, daemons: list[Daemon], params: Params) -> None:
        """Isolate the target nodes one after another, and reconnect each after a random time."""
        # Raise Skipped now if the fault is impossible: later steps cannot report that.
        self._hosts(self._others(daemons[:1]))
        span = float(params["for_s"]) / 3
        order = self._draws.sample(daemons, len(daemons))
        for index, daemon in enumerate(order):
            once: Params = {"clients": False, "for_s": self._draws.uniform(span, 2 * span)}
            self._later(
                span * index / len(order),
                lambda daemon=daemon, once=once: self._partition([daemon], once),  # type: ignore[misc]  # mypy does not infer defaults of lambdas
            )

    def _degrade(self, _: list[Daemon], params: Params) -> None:
        self._lose(self._hosts(list(self._cluster.daemons.values())), "", params)

    def _bad_link(self, daemons: list[Daemon], params: Params) -> None:
        hosts = self._hosts(daemons)
        self._lose(hosts, "", params)
        for host in hosts:
            self._lose(self._hosts(self._others(daemons)), host.address, params)

    def _cut(self, sources: list[Host], receivers: list[Host], params: Params) -> None:
        addresses = [host.address for host in sources]
        for receiver in receivers:
            receiver.block(addresses)
            self._later(float(params["for_s"]), partial(receiver.unblock, addresses))

    def _lose(self, receivers: list[Host], source: str, params: Params) -> None:
        """Make the `receivers` drop a fraction of their incoming packets.

        Only packets from `source` are affected, or all packets if `source` is "".

        Delays, duplicates and reordering are not supported, because they would need `tc netem`.
        """
        if not float(params["loss"]):
            raise Skipped(
                "with real processes, packets can only be lost (not delayed or reordered), and "
                "this fault's loss rate is 0"
            )
        for receiver in receivers:
            receiver.lose(float(params["loss"]), source)
            self._later(float(params["for_s"]), partial(receiver.lose, 0.0, source))

    def _others(self, daemons: list[Daemon]) -> list[Daemon]:
        others = [d for d in self._cluster.daemons.values() if d not in daemons]
        if not others:
            raise Skipped("there is no other node")
        return others

    def _hosts(self, daemons: list[Daemon]) -> list[Host]:
        if self._abilities.no_network:
            raise Skipped(self._abilities.no_network)
        return [daemon.host for daemon in daemons if daemon.host is not None]

    # -- disks and workers -------------------------------------------------------------------

    def _fill_disk(self, daemons: list[Daemon], params: Params) -> None:
        if self._abilities.no_power:
            raise Skipped(self._abilities.no_power)
        for daemon in self._with_disks(daemons):
            assert daemon.disk is not None
            self._excuse(daemon, params)
            daemon.disk.fill(float(params["free_share"]))
            self._full.add(daemon.name)
            self._later(float(params["for_s"]), lambda daemon=daemon: self._empty_disk(daemon))  # type: ignore[misc]  # mypy does not infer defaults of lambdas

    def _empty_disk(self, daemon: Daemon) -> None:
        """Free the space that a fault has filled, and restart the grace period for disk errors."""
        assert daemon.disk is not None
        daemon.disk.empty()
        if daemon.name in self._full:
            self._full.remove(daemon.name)
            self._excuse(daemon, {"for_s": 0.0})

    def _fail_disk(self, daemons: list[Daemon], params: Params) -> None:
        """Make the daemons' disks fail.

        A daemon that does not exit is killed when its disk returns.
        """
        if self._abilities.no_power:
            raise Skipped(self._abilities.no_power)
        for daemon in self._with_disks(daemons):
            self._excuse(daemon, params)
            daemon.fail_disk()
            self._later(float(params["for_s"]), lambda daemon=daemon: self._start(daemon))  # type: ignore[misc]  # mypy does not infer defaults of lambdas

    def _excuse(self, daemon: Daemon, params: Params) -> None:
        until = time.monotonic() + float(params["for_s"]) + ERROR_GRACE_S
        self._refuses_until[daemon.name] = max(until, self._refuses_until.get(daemon.name, 0.0))

    def _with_disks(self, daemons: list[Daemon]) -> list[Daemon]:
        usable = [daemon for daemon in daemons if daemon.is_powered and not daemon.has_failed_disk]
        if not usable:
            raise NotNow("each target node is powered off or has a failed disk")
        return usable

    def _corrupt(self, daemons: list[Daemon], params: Params) -> None:
        readable = self._with_disks(list(self._cluster.daemons.values()))
        corrupted = 0
        for daemon in daemons:
            if daemon in readable:
                others = [holder.data for holder in readable if holder is not daemon]
                corrupted += self._corruption.corrupt(daemon.data, others, int(params["files"]))
        if not corrupted:
            raise NotNow(
                "cannot corrupt a file safely, because no file on the target nodes has enough "
                "intact copies on other nodes"
            )

    def _worker_kill(self, daemons: list[Daemon], _: Params) -> str:
        return self._end_worker(daemons, signal.SIGKILL)

    def _worker_crash(self, daemons: list[Daemon], _: Params) -> str:
        return self._end_worker(daemons, signal.SIGSEGV)

    def _worker_hang(self, daemons: list[Daemon], params: Params) -> str:
        return self._hang(*self._choose_process(daemons), params)

    def _mover_crash(self, daemons: list[Daemon], _: Params) -> str:
        chosen, words = self._choose_process(daemons, is_mover=True)
        send(chosen, signal.SIGKILL)
        return words

    def _mover_hang(self, daemons: list[Daemon], params: Params) -> str:
        return self._hang(*self._choose_process(daemons, is_mover=True), params)

    def _hang(self, chosen: Descendant, words: str, params: Params) -> str:
        self._hanging.append(chosen)
        send(chosen, signal.SIGSTOP)
        self._later(float(params["for_s"]), lambda: send(chosen, signal.SIGCONT))
        return words

    def _end_worker(self, daemons: list[Daemon], number: signal.Signals) -> str:
        chosen, words = self._choose_process(daemons)
        if chosen.depth <= TASK_DEPTH_MAX and not self._may_end_task():
            raise NotNow(
                "cannot kill another worker without exhausting the retries: a job has lost as "
                "many processes as a single task may lose"
            )
        self.depths[chosen.depth] += 1
        send(chosen, number)
        return words

    def _choose_process(
        self, daemons: list[Daemon], *, is_mover: bool = False
    ) -> tuple[Descendant, str]:
        """Pick a random worker or data transfer process of the daemons.

        Returns the process and a description of it.

        All depths are equally likely, however many processes each has.
        """
        candidates = [
            (process, daemon.name)
            for daemon in daemons
            for process in daemon.descendants()
            if runs(process, MOVER) == is_mover
        ]
        if not candidates:
            raise NotNow(f"no {'mover' if is_mover else 'worker'} runs")
        depth = self._draws.choice(sorted({process.depth for process, _ in candidates}))
        chosen, name = self._draws.choice(
            [candidate for candidate in candidates if candidate[0].depth == depth]
        )
        return chosen, f"{name}, at depth {depth}"


KINDS: Mapping[str, Callable[[RealInjector, list[Daemon], Params], str | None]] = {
    "kill": RealInjector._kill,
    "power_cut": RealInjector._power_cut,
    "stop": RealInjector._stop,
    "pause": RealInjector._pause,
    "join": RealInjector._join,
    "partition": RealInjector._partition,
    "one_way": RealInjector._one_way,
    "cut_link": RealInjector._cut_link,
    "swizzle": RealInjector._swizzle,
    "degrade": RealInjector._degrade,
    "bad_link": RealInjector._bad_link,
    "disk_full": RealInjector._fill_disk,
    "disk_low": RealInjector._fill_disk,
    "disk_error": RealInjector._fail_disk,
    "bit_rot": RealInjector._corrupt,
    "worker_kill": RealInjector._worker_kill,
    "worker_crash": RealInjector._worker_crash,
    "worker_hang": RealInjector._worker_hang,
    "mover_crash": RealInjector._mover_crash,
    "mover_hang": RealInjector._mover_hang,
}


class Corruption:
    """Silently corrupts blobs on real disks by flipping one bit of their files.

    A blob is corrupted at most once, and only if two other machines have had good copies for a
    while. Replication could not repair more damage than that.
    """

    def __init__(self, draws: random.Random) -> None:
        self._draws = draws
        self._corrupted: dict[str, None] = {}

    def corrupt(self, disk: Path, others: Sequence[Path], count: int) -> int:
        """Corrupt up to `count` blobs, and return how many were corrupted.

        Only blobs that have good copies in `others` are chosen.
        """
        names = sorted(path.name for path in (disk / BLOBS).glob("*/b3-*"))
        done = 0
        for blob in self._draws.sample(names, len(names)):
            if done == count:
                break
            good = sum(is_good(other, blob) for other in others)
            if blob in self._corrupted or good < GOOD_ELSEWHERE_MIN or not is_good(disk, blob):
                continue
            self._corrupted[blob] = None
            self._change(disk / file_path(blob))
            done += 1
        return done

    def _change(self, path: Path) -> None:
        with path.open("r+b", buffering=0) as file:
            at = self._draws.randrange(path.stat().st_size)
            file.seek(at)
            before = file.read(1)
            file.seek(at)
            file.write(bytes([before[0] ^ 1 << self._draws.randrange(8)]))


def is_good(disk: Path, blob: str) -> bool:
    """Return True if a data directory has an intact file for a blob.

    The file must be at least `SETTLED_S` seconds old.
    """
    path = disk / file_path(blob)
    try:
        is_settled = time.time() - path.stat().st_mtime >= SETTLED_S
        return is_settled and chunk_list_of(path.read_bytes()).id == blob
    except OSError:
        return False
