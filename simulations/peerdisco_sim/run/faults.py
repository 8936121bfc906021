"""Defines every kind of fault, in the table `FAULTS`.

A `schedule.Fault` names one of these kinds, and `real/` applies the same kinds to real processes.
Each fault function receives the names of its victims and its parameters. It returns a function that
reverts the fault, or None if the fault ends by itself. It raises `NothingToDo` if it would have no
effect, such as killing a dead process. `injector.py` decides when a fault is applied and reverted.
"""

import dataclasses
import errno
import functools
import itertools
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from peerdisco.node.runner.paths import SEGMENTS, SPOOL
from peerdisco.spec.shuffle.output_index import INDEX
from peerdisco_dht.blobs.blob_store import file_path
from peerdisco_sim.network.network import Conditions
from peerdisco_sim.run.restores import restore_later
from peerdisco_sim.run.schedule import Value
from peerdisco_sim.run.stored import blobs_in_files, is_last_copy, last_copies
from peerdisco_sim.world.disk import DiskFaults, SimDisk
from peerdisco_sim.world.machine import disk_of, mover_faults_of
from peerdisco_sim.world.movers import MoverFaults
from peerdisco_sim.world.node import SimNode
from peerdisco_sim.world.processes import SimProcesses, WorkerFaults

if TYPE_CHECKING:
    from peerdisco_sim.run.injector import Injector

type Undo = Callable[[], None]
type Params = Mapping[str, Any]
type Inflict = Callable[["Injector", list[str], Params], Undo | None]
NODE_FAULTS = (
    "disk_read_only",
    "disk_stalled",
    "folder_read_only",
    "no_inodes",
    "tcp_blocked",
    "udp_blocked",
)
"""The faults with which a node keeps running, but cannot do its work."""


class NothingToDo(Exception):
    """Raised when a fault would have no effect, for example if its target is already down."""


@dataclass(frozen=True, slots=True)
class FaultKind:
    """The definition of one kind of fault: its function and its parameters.

    Attributes:
        summary: A human-readable description.
        params: All parameters with their defaults. `for_s`: how long until it is undone.
        needs_target: Whether it happens to machines rather than to the network.
        keeps: Whether it may persist on a machine outside the core during the recovery phase.
        lasting: Milder parameters for that case: a machine that is extremely slow and never fails
            delays all others, which is not a violation.
        choices: Allowed values of parameters that are strings.
    """

    summary: str
    inflict: Inflict
    params: Mapping[str, Value] = field(default_factory=dict)
    needs_target: bool = True
    keeps: bool = False
    lasting: Mapping[str, Value] = field(default_factory=dict)
    choices: Mapping[str, Sequence[str]] = field(default_factory=dict)


# -- processes and machines -----------------------------------------------------------------


def _kill(injector: Injector, names: list[str], params: Params) -> None:
    injector.take_down(names, injector.cluster.kill, float(params["back_s"]))


def _cut_power(injector: Injector, names: list[str], params: Params) -> None:
    injector.take_down(names, injector.cluster.cut_power, float(params["back_s"]))


def _crash_at_step(injector: Injector, names: list[str], params: Params) -> None:
    """Kill the process or cut the power after a given number of further disk operations."""
    end = injector.cluster.cut_power if params["power"] else injector.cluster.kill
    for name in select_running(injector, names):
        disk = disk_of(injector.cluster.node(name))
        crash = functools.partial(_end_if_up, injector, name, end, float(params["back_s"]))
        # The crash happens after the code that began the operation has returned.
        _call_at_step(disk, int(params["steps"]), functools.partial(injector.soon, crash))


def _end_if_up(injector: Injector, name: str, end: Callable[[str], None], back_s: float) -> None:
    """Crash a machine, unless its process has already exited by itself."""
    if injector.cluster.node(name).is_running:
        injector.take_down([name], end, back_s)


def _call_at_step(disk: SimDisk, number: int, callback: Callable[[], None]) -> None:
    """Call `callback` once, when the disk begins its operation `number`, counted from now."""
    steps = itertools.count(1)

    def before_step(_operation: str, _path: str) -> None:
        if next(steps) == number:
            disk.before_step = None
            callback()

    disk.before_step = before_step


def _stop(injector: Injector, names: list[str], params: Params) -> None:
    """Stop the daemons as SIGTERM does, so that they leave the cluster and exit."""
    for name in select_running(injector, names):
        injector.hold(name, float(params["back_s"]))
        injector.cluster.node(name).stop()


def _pause(injector: Injector, names: list[str], params: Params) -> Undo:
    """Freeze the processes, like SIGSTOP, a long garbage collection or a VM migration."""
    nodes = [injector.cluster.node(name) for name in select_running(injector, names)]
    for node in nodes:
        node.pause(float(params["for_s"]))
    loops = [node.loop for node in nodes]

    def resume() -> None:
        for loop in loops:
            if loop is not None:
                injector.world.resume(loop)

    return resume


def _slow(injector: Injector, names: list[str], params: Params) -> Undo:
    nodes = [injector.cluster.node(name) for name in select_running(injector, names)]
    for node in nodes:
        node.slow_down(float(params["step_s"]))

    def restore() -> None:
        for node in nodes:
            node.slow_down(0.0)

    return restore


def _jump_clock(injector: Injector, names: list[str], params: Params) -> None:
    """Shift the wall clocks by `by_s` seconds.

    This tests that no guarantee depends on correct clocks. See rule N4.
    """
    for name in names:
        injector.cluster.node(name).wall_skew_s += float(params["by_s"])


def _reclaim(injector: Injector, _: list[str], params: Params) -> None:
    """Destroy all ephemeral machines and their disks, as a cloud provider may do.

    New machines later take over their names.
    """
    ephemeral = [name for name in injector.cluster.names if injector.arena.place(name).ephemeral]
    for name in select_running(injector, ephemeral):
        injector.take_down([name], injector.cluster.cut_power, float(params["back_s"]))
        injector.cluster.node(name).devices.clear()


def _join(injector: Injector, _: list[str], __: Params) -> None:
    if len(injector.cluster.names) >= injector.nodes_max:
        raise NothingToDo
    injector.add_node()


# -- network --------------------------------------------------------------------------------


def _partition(injector: Injector, names: list[str], params: Params) -> Undo:
    """Cut the target nodes off from all other nodes.

    If `clients` is set, they are cut off from the clients too.
    """
    others = _others(injector, names, clients=bool(params["clients"]))
    return _cut(injector, [(names, others), (others, names)])


def _one_way(injector: Injector, names: list[str], params: Params) -> Undo:
    """Cut the target nodes' traffic in one direction.

    If `mute` is set, the packets that they send are dropped. Otherwise, the packets that they would
    receive are dropped.
    """
    others = _others(injector, names, clients=False)
    return _cut(injector, [(names, others) if params["mute"] else (others, names)])


def _cut_link(injector: Injector, names: list[str], _: Params) -> Undo:
    """Cut the link between the first target node and a random other node, in both directions."""
    name = names[0]
    other = injector.draws.choice(_others(injector, [name], clients=False))
    return _cut(injector, [([name], [other]), ([other], [name])])


def _block_tcp(injector: Injector, names: list[str], params: Params) -> Undo:
    """Put a firewall between the target nodes and the other nodes, which lets UDP pass.

    The parameter `what` selects all TCP packets, or only new connections in one direction.
    """
    network = injector.world.network
    rules = network.tcp_cuts if params["what"] == "all" else network.dial_cuts
    return _add_rules(injector, names, params, rules)


def _block_udp(injector: Injector, names: list[str], params: Params) -> Undo:
    """Drop the datagrams of the target nodes, in one direction or in both, and let TCP pass."""
    return _add_rules(injector, names, params, injector.world.network.udp_cuts)


def _add_rules(
    injector: Injector, names: list[str], params: Params, rules: Counter[tuple[str, str]]
) -> Undo:
    node = injector.cluster.node
    others = _others(injector, names, clients=False)
    outgoing = Counter((node(name).ip, node(other).ip) for name in names for other in others)
    incoming = Counter((target, source) for source, target in outgoing)
    links = {"all": incoming + outgoing, "incoming": incoming, "outgoing": outgoing}[params["what"]]
    rules += links
    generation = injector.healings

    def unblock() -> None:
        nonlocal rules
        if injector.healings == generation:
            rules -= links

    return unblock


def _clog(injector: Injector, names: list[str], params: Params) -> None:
    for name in names:
        injector.world.network.clog(injector.cluster.node(name), float(params["for_s"]))


def _swizzle(injector: Injector, names: list[str], params: Params) -> Undo:
    """Isolate the target nodes one after another, then reconnect them in a random order."""
    span = float(params["for_s"]) / 3
    undos: list[Undo] = []
    draws = injector.draws
    order = draws.sample(names, len(names))

    def isolate(name: str) -> None:
        undos.append(_partition(injector, [name], {"clients": False}))

    def admit() -> None:
        if undos:
            undos.pop(draws.randrange(len(undos)))()

    for index, name in enumerate(order):
        injector.later(span * index / len(order), functools.partial(isolate, name))
        injector.later(span * (2 + index / len(order)), admit)

    def admit_all() -> None:
        while undos:
            undos.pop()()

    return admit_all


def _degrade(injector: Injector, _: list[str], params: Params) -> Undo:
    network = injector.world.network
    before = network.conditions
    network.conditions = changed = _conditions(before, params)

    def restore() -> None:
        if network.conditions is changed:
            network.conditions = injector.normal_conditions

    return restore


def _bad_link(injector: Injector, names: list[str], params: Params) -> Undo:
    """Degrade all network links of the target nodes, in both directions."""
    network = injector.world.network
    conditions = _conditions(injector.normal_conditions, params)
    nodes = [injector.cluster.node(name) for name in names]
    pairs = [
        pair
        for node in nodes
        for other in injector.world.nodes.values()
        if other is not node
        for pair in ((node, other), (other, node))
    ]
    for source, target in pairs:
        network.set_link(source, target, conditions)

    def restore() -> None:
        for source, target in pairs:
            network.reset_link(source, target)

    return restore


# -- disks ----------------------------------------------------------------------------------


def _disk_error(injector: Injector, names: list[str], params: Params) -> Undo:
    """Make every read, write or sync fail with EIO, depending on the parameter `what`."""
    return _disk(injector, names, {f"{params['what']}_error": errno.EIO})


def _remount_read_only(injector: Injector, names: list[str], _: Params) -> Undo:
    """Make every write fail with EROFS, as ext4 does after an error."""
    return _disk(injector, names, {"write_error": errno.EROFS})


def _stall_disk(injector: Injector, names: list[str], _: Params) -> Undo:
    return _disk(injector, names, {"is_stalled": True})


def _protect_folder(injector: Injector, names: list[str], params: Params) -> Undo:
    """Make every write in one folder fail with EROFS, as if it had its own mount."""
    return _disk(injector, names, {"read_only_folder": params["folder"]})


def _use_up_inodes(injector: Injector, names: list[str], _: Params) -> Undo:
    """Make the creation of every file fail with ENOSPC, although bytes are free."""
    return _disk(injector, names, {"create_error": errno.ENOSPC})


def _fill_disk(injector: Injector, names: list[str], params: Params) -> Undo:
    """Fill the disks with other programs' files until only the fraction `free_share` is free."""
    taken = []
    for files in (disk_of(injector.cluster.node(name)).files for name in names):
        kept = int(float(params["free_share"]) * files.capacity_bytes)
        taken.append((files, max(0, files.free_bytes - kept)))
        files.foreign_bytes += taken[-1][1]

    def empty() -> None:
        for files, more in taken:
            # The disk may have been replaced since.
            files.foreign_bytes = max(0, files.foreign_bytes - more)

    return empty


def _disk_slow(injector: Injector, names: list[str], params: Params) -> Undo:
    return _disk(injector, names, {"slowness": float(params["factor"])})


def _corrupt(injector: Injector, names: list[str], params: Params) -> None:
    """Flip bits in the files of task outputs and blobs.

    A blob's last good copy is spared, unless the parameter `last_copy` is set.
    """
    corrupted = 0
    for name in names:
        disk = disk_of(injector.cluster.node(name))
        paths = disk.files.paths(SEGMENTS)
        finished = {path.rpartition("/")[0] for path in paths if path.endswith(f"/{INDEX}")}
        outputs = [path for path in paths if path.rpartition("/")[0] in finished]
        # Like final results, side results are hashed only when they become blobs, a moment later.
        outputs = [path for path in outputs if not path.endswith("/side-results")]
        for path in injector.draws.sample(outputs, min(int(params["files"]), len(outputs))):
            disk.corrupt(path)
            corrupted += 1
        blobs = blobs_in_files(injector.cluster, name)
        for blob in injector.draws.sample(blobs, min(int(params["files"]), len(blobs))):
            if is_last_copy(injector.arena, name, blob):
                if not params["last_copy"]:
                    continue
                injector.give_up(name, blob)
            disk.corrupt(file_path(blob))
            corrupted += 1
    if not corrupted:
        raise NothingToDo


def _lose_files(injector: Injector, names: list[str], params: Params) -> None:
    """Kill a node, and delete a fraction of its blobs' files, except for the last good copies."""
    name = names[0]
    blobs = [
        blob
        for blob in blobs_in_files(injector.cluster, name)
        if injector.draws.random() < float(params["share"])
        and not is_last_copy(injector.arena, name, blob)
    ]
    if not blobs:
        raise NothingToDo
    injector.take_down([name], injector.cluster.kill, float(params["back_s"]))
    files = disk_of(injector.cluster.node(name)).files
    for blob in blobs:
        files.remove(file_path(blob))
    files.sync_names()


def _lose_disk(injector: Injector, names: list[str], params: Params) -> None:
    """Erase a machine's disk, so that it returns as a new node with the old name.

    This happens at most once in a run. Unless `last_copy` is set, it does not happen while the disk
    has the only good copy of a blob, because replication cannot protect against that.
    """
    name = names[0]
    if injector.disks_lost or len(injector.arena.permanent) < 3:
        raise NothingToDo
    last = last_copies(injector.arena, name)
    if last and not params["last_copy"]:
        raise NothingToDo
    for blob in last:
        injector.give_up(name, blob)
    injector.disks_lost.append(name)
    node = injector.cluster.node(name)
    node.cut_power()
    node.devices.clear()
    injector.hold(name, float(params["back_s"]))


def _restore_disk(injector: Injector, names: list[str], params: Params) -> None:
    arena = injector.arena
    name = names[0]
    if name not in arena.up or name not in arena.permanent or len(arena.permanent) < 2:
        raise NothingToDo
    restore_later(injector, name, float(params["age_s"]))


# -- workers --------------------------------------------------------------------------------


def _worker_kill(injector: Injector, names: list[str], _: Params) -> None:
    """Kill one running worker, as the kernel's out-of-memory killer would."""
    for name in names:
        running = list(_processes(injector.cluster.node(name)).running.values())
        if running:
            injector.draws.choice(running).kill()
            return
    raise NothingToDo


def _worker_chance(what: str, injector: Injector, names: list[str], params: Params) -> Undo:
    """Set the probability `what` of `WorkerFaults`."""
    return _workers(injector, names, {what: float(params["chance"])})


def _worker_leak(injector: Injector, names: list[str], params: Params) -> Undo:
    return _workers(injector, names, {"leak": 1 / max(1, int(params["responses"]))})


def _worker_slow(injector: Injector, names: list[str], params: Params) -> Undo:
    return _workers(injector, names, {"slowness": float(params["factor"])})


def _movers(what: str, injector: Injector, names: list[str], params: Params) -> Undo:
    faults = [mover_faults_of(injector.cluster.node(name)) for name in names]
    return _set(faults, {what: float(params["chance"])}, MoverFaults())


FAULTS: Mapping[str, FaultKind] = {
    "kill": FaultKind("kill -9", _kill, {"back_s": 2.0}, keeps=True),
    "power_cut": FaultKind(
        "power cut: silence, torn writes", _cut_power, {"back_s": 3.0}, keeps=True
    ),
    "crash_at_step": FaultKind(
        "a crash at the n-th disk step",
        _crash_at_step,
        {"steps": 10, "power": True, "back_s": 2.0},
    ),
    "stop": FaultKind("SIGTERM, and a later start", _stop, {"back_s": 2.0}),
    "pause": FaultKind("SIGSTOP for a while", _pause, {"for_s": 2.0}),
    "slow": FaultKind(
        "every step costs CPU time",
        _slow,
        {"for_s": 4.0, "step_s": 0.002},
        keeps=True,
        lasting={"step_s": 0.0005},
    ),
    "clock_jump": FaultKind("the wall clock jumps", _jump_clock, {"by_s": 3600.0}),
    "join": FaultKind("a new machine joins", _join, needs_target=False),
    "reclaim": FaultKind(
        "all ephemeral machines vanish at once", _reclaim, {"back_s": 3.0}, needs_target=False
    ),
    "partition": FaultKind(
        "two sides, both ways", _partition, {"for_s": 5.0, "clients": False}, keeps=True
    ),
    "one_way": FaultKind(
        "cut in one direction", _one_way, {"for_s": 5.0, "mute": True}, keeps=True
    ),
    "cut_link": FaultKind("one pair cannot talk", _cut_link, {"for_s": 5.0}),
    "tcp_blocked": FaultKind(
        "a firewall passes only UDP",
        _block_tcp,
        {"for_s": 5.0, "what": "all"},
        choices={"what": ("all", "incoming", "outgoing")},
    ),
    "udp_blocked": FaultKind(
        "a firewall passes only TCP",
        _block_udp,
        {"for_s": 5.0, "what": "all"},
        choices={"what": ("all", "incoming", "outgoing")},
    ),
    "clog": FaultKind("traffic is held back, then bursts", _clog, {"for_s": 2.0}),
    "swizzle": FaultKind(
        "cut off one by one, reconnected in another order", _swizzle, {"for_s": 9.0}
    ),
    "degrade": FaultKind(
        "the whole network is bad",
        _degrade,
        {
            "for_s": 5.0,
            "latency_s_max": 0.05,
            "loss": 0.1,
            "duplicate": 0.1,
            "reorder": 0.1,
            "bytes_per_s": 0.0,
        },
        needs_target=False,
    ),
    "bad_link": FaultKind(
        "one machine's links are bad",
        _bad_link,
        {
            "for_s": 5.0,
            "latency_s_max": 0.2,
            "loss": 0.2,
            "duplicate": 0.1,
            "reorder": 0.1,
            "bytes_per_s": 0.0,
        },
        keeps=True,
        lasting={"loss": 0.05, "latency_s_max": 0.05},
    ),
    "disk_error": FaultKind(
        "EIO",
        _disk_error,
        {"for_s": 3.0, "what": "sync"},
        keeps=True,
        choices={"what": ("read", "write", "sync")},
    ),
    "disk_read_only": FaultKind("EROFS", _remount_read_only, {"for_s": 5.0}, keeps=True),
    "folder_read_only": FaultKind(
        "EROFS in one folder",
        _protect_folder,
        {"for_s": 5.0, "folder": "dht"},
        choices={"folder": ("dht", SEGMENTS, SPOOL)},
    ),
    "disk_stalled": FaultKind("a disk that hangs", _stall_disk, {"for_s": 5.0}),
    "no_inodes": FaultKind("ENOSPC for new files", _use_up_inodes, {"for_s": 5.0}),
    "disk_full": FaultKind("ENOSPC", _fill_disk, {"for_s": 5.0, "free_share": 0.0}, keeps=True),
    "disk_low": FaultKind(
        "little free space: no new copies; below 0.02, no puts either",
        _fill_disk,
        {"for_s": 10.0, "free_share": 0.05},
        keeps=True,
    ),
    "disk_slow": FaultKind("a slow disk", _disk_slow, {"for_s": 5.0, "factor": 30.0}, keeps=True),
    "bit_rot": FaultKind(
        "bits flip in blobs and outputs", _corrupt, {"files": 1, "last_copy": False}
    ),
    "file_loss": FaultKind(
        "files vanish while the node is stopped", _lose_files, {"back_s": 2.0, "share": 1.0}
    ),
    "disk_loss": FaultKind(
        "back with an empty disk", _lose_disk, {"back_s": 3.0, "last_copy": False}
    ),
    "disk_restore": FaultKind(
        "back with an old snapshot of its metadata", _restore_disk, {"age_s": 2.0}
    ),
    "mover_crash": FaultKind(
        "movers die amid transfers",
        functools.partial(_movers, "crash"),
        {"for_s": 4.0, "chance": 0.3},
        keeps=True,
    ),
    "mover_hang": FaultKind(
        "movers hang", functools.partial(_movers, "hang"), {"for_s": 4.0, "chance": 0.3}
    ),
    "worker_kill": FaultKind("a worker is killed", _worker_kill),
    "worker_crash": FaultKind(
        "workers crash",
        functools.partial(_worker_chance, "crash"),
        {"for_s": 4.0, "chance": 0.2},
        keeps=True,
    ),
    "worker_hang": FaultKind(
        "workers hang",
        functools.partial(_worker_chance, "hang"),
        {"for_s": 4.0, "chance": 0.1},
        keeps=True,
    ),
    "worker_leak": FaultKind(
        "workers leak memory until the kernel kills them",
        _worker_leak,
        {"for_s": 6.0, "responses": 8},
        keeps=True,
    ),
    "worker_lie": FaultKind(
        "workers claim progress that they have not made",
        functools.partial(_worker_chance, "lie"),
        {"for_s": 6.0, "chance": 0.5},
        keeps=True,
    ),
    "worker_slow": FaultKind(
        "workers are slow", _worker_slow, {"for_s": 6.0, "factor": 20.0}, keeps=True
    ),
}
"""Every kind of fault, in display order."""


# -- helpers --------------------------------------------------------------------------------


def select_running(injector: Injector, names: list[str]) -> list[str]:
    """Return the named machines whose process is running. Raises NothingToDo if there is none."""
    running = [name for name in names if injector.cluster.node(name).is_running]
    if not running:
        raise NothingToDo
    return running


def _others(injector: Injector, names: list[str], *, clients: bool) -> list[str]:
    everyone = list(injector.world.nodes) if clients else injector.cluster.names
    others = [name for name in everyone if name not in names]
    if not others:
        raise NothingToDo
    return others


def _cut(injector: Injector, directions: list[tuple[list[str], list[str]]]) -> Undo:
    network = injector.world.network
    node = injector.cluster.node
    generation = injector.healings
    for sources, targets in directions:
        network.cut(map(node, sources), map(node, targets))

    def mend() -> None:
        if injector.healings == generation:
            for sources, targets in directions:
                network.mend(map(node, sources), map(node, targets))

    return mend


def _conditions(defaults: Conditions, params: Params) -> Conditions:
    names = [item.name for item in dataclasses.fields(Conditions)]
    return dataclasses.replace(
        defaults, **{name: float(params[name]) for name in names if name in params}
    )


def _disk(injector: Injector, names: list[str], changes: dict[str, Any]) -> Undo:
    return _set(
        [disk_of(injector.cluster.node(name)).faults for name in names], changes, DiskFaults()
    )


def _workers(injector: Injector, names: list[str], changes: dict[str, float]) -> Undo:
    processes = [_processes(injector.cluster.node(name)) for name in names]
    return _set([table.faults for table in processes], changes, WorkerFaults())


def _set(faults: Sequence[object], changes: Mapping[str, Any], defaults: object) -> Undo:
    def assign(values: Mapping[str, Any]) -> None:
        for target in faults:
            for key, value in values.items():
                setattr(target, key, value)

    assign(changes)
    return functools.partial(assign, {key: getattr(defaults, key) for key in changes})


def _processes(node: SimNode) -> SimProcesses:
    processes = node.devices.get("processes")
    if not isinstance(processes, SimProcesses):
        raise NothingToDo
    return processes
