"""Faults on real daemons: the judgement, the drawing, and what the machine itself can do."""

import asyncio
import errno
import itertools
import json
import os
import random
import socket
import subprocess
import tempfile
import threading
import traceback
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest
from click.testing import CliRunner

from peerdisco_dht.blobs.blob_store import file_path
from peerdisco_dht.blobs.identity import chunk_list_of
from peerdisco_sim.real.abilities import Abilities, find_abilities
from peerdisco_sim.real.cluster import RealCluster
from peerdisco_sim.real.command import real
from peerdisco_sim.real.daemons import Daemon
from peerdisco_sim.real.draw import WORKER_WEIGHTS, draw_schedule
from peerdisco_sim.real.execute import RealReport, left_out
from peerdisco_sim.real.inflict import IMPOSSIBLE, KINDS, RealInjector, is_good
from peerdisco_sim.real.namespaces import PREFIX, Host, Switch, run_inside, sweep
from peerdisco_sim.real.power import PowerDisk
from peerdisco_sim.real.shell import ToolFailed, call
from peerdisco_sim.real.targets import NotNow, RealTargetResolver, Skipped
from peerdisco_sim.run.faults import FAULTS
from peerdisco_sim.run.schedule import Fault, Schedule, WorkloadSpec

pytestmark = pytest.mark.ci

PORT = 9000


# -- schedules ------------------------------------------------------------------------------------


def test_a_seed_draws_the_same_schedule_again_and_another_seed_another():
    assert draw_schedule(5, 5, 60.0) == draw_schedule(5, 5, 60.0)
    assert draw_schedule(5, 5, 60.0) != draw_schedule(6, 5, 60.0)


def test_drawn_faults_are_possible_and_leave_a_majority():
    for seed in range(1, 60):
        faults = draw_schedule(seed, 5, 120.0).faults
        assert faults
        for fault in faults:
            assert fault.kind not in IMPOSSIBLE
            assert set(fault.params) <= set(FAULTS[fault.kind].params)
        of_nodes = [fault for fault in faults if fault.kind not in WORKER_WEIGHTS]
        for fault in of_nodes:
            ends = [
                other.at + float(next(iter(other.params.values()), 0.0))
                for other in of_nodes
                if other.at < fault.at
            ]
            assert sum(end > fault.at for end in ends) < 2


def test_every_kind_of_fault_is_either_done_or_named_as_impossible():
    assert sorted(FAULTS) == sorted([*KINDS, *IMPOSSIBLE])


@pytest.mark.quick
def test_without_root_the_reasons_are_given():
    assert Abilities("needs root", "needs root") == find_abilities(root=False)


class Stage:
    """Faults for daemons that were never started; what is to happen later never does."""

    def __init__(self, tmp_path, abilities, nodes=3):
        cluster = RealCluster(tmp_path, None, abilities)
        names = [f"n{number + 1}" for number in range(nodes)]
        cluster.daemons = {name: Daemon(name, tmp_path, None, None) for name in names}
        draws = random.Random(1)
        targets = RealTargetResolver(cluster, str, draws)
        self.injector = RealInjector(cluster, abilities, targets, lambda *_: None, draws)


@pytest.mark.quick
@pytest.mark.parametrize("kind", ["partition", "one_way", "cut_link", "swizzle", "degrade"])
def test_network_faults_are_skipped_with_a_reason_without_namespaces(tmp_path, kind):
    stage = Stage(tmp_path, Abilities("--loopback", "--loopback"))
    with pytest.raises(Skipped, match="--loopback"):
        stage.injector.inflict(Fault(1.0, kind, "n1,n2"))


class Recording(Host):
    """A wire that only remembers what it is told to lose."""

    def __init__(self, number):
        super().__init__("", "", number)
        self.losses: list[float] = []

    def lose(self, probability, source=""):
        self.losses.append(probability)


@pytest.mark.quick
def test_degraded_network_applies_only_loss_and_lists_ignored_parameters(tmp_path):
    stage = Stage(tmp_path, Abilities("", ""))
    hosts = [Recording(number) for number in (1, 2, 3)]
    for daemon, host in zip(stage.injector._cluster.daemons.values(), hosts, strict=True):
        daemon.host = host
    slow = Fault(1.0, "degrade", "", {"loss": 0.0, "latency_s_max": 0.2})
    with pytest.raises(Skipped, match="can only be lost"):
        stage.injector.inflict(slow)
    assert [[], [], []] == [host.losses for host in hosts]
    lossy = Fault(1.0, "degrade", "", {"loss": 0.3, "duplicate": 0.0, "reorder": 0.0})
    stage.injector.inflict(lossy)
    assert [[0.3], [0.3], [0.3]] == [host.losses for host in hosts]
    assert "latency_s_max" == stage.injector.left_out(lossy)
    assert "" == stage.injector.left_out(Fault(1.0, "partition", "n1"))


def put_copies(stage, count, nodes):
    """Blobs with so many good copies, all of them old enough."""
    blobs = []
    for number in range(count):
        data = random.Random(number).randbytes((1 << 20) + 5)
        blobs.append(chunk_list_of(data).id)
        for daemon in list(stage.injector._cluster.daemons.values())[:nodes]:
            path = daemon.data / file_path(blobs[-1])
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(data)
            os.utime(path, (0, 0))
    return blobs


@pytest.mark.quick
def test_bit_rot_always_leaves_two_good_copies(tmp_path):
    stage = Stage(tmp_path, Abilities("--loopback", "--loopback"))
    blobs = put_copies(stage, 3, 3)
    data = [daemon.data for daemon in stage.injector._cluster.daemons.values()]
    stage.injector.inflict(Fault(1.0, "bit_rot", "n1", {"files": 2}))
    assert 1 == sum(is_good(data[0], blob) for blob in blobs)
    stage.injector.inflict(Fault(1.0, "bit_rot", "n2", {"files": 9}))
    assert [2, 2, 2] == [sum(is_good(each, blob) for each in data) for blob in blobs]
    with pytest.raises(NotNow):
        stage.injector.inflict(Fault(1.0, "bit_rot", "n3"))


@pytest.mark.quick
def test_blob_with_only_two_copies_is_not_corrupted(tmp_path):
    stage = Stage(tmp_path, Abilities("--loopback", "--loopback"))
    put_copies(stage, 3, 2)
    with pytest.raises(NotNow):
        stage.injector.inflict(Fault(1.0, "bit_rot", "n1"))


@pytest.mark.quick
def test_a_daemon_that_is_down_cannot_be_paused(tmp_path):
    with pytest.raises(NotNow):
        Stage(tmp_path, Abilities("", "")).injector.inflict(Fault(1.0, "pause", "n1"))


@pytest.mark.quick
def test_a_daemon_may_end_while_its_disk_is_full_and_a_little_later(tmp_path, monkeypatch):
    now = [100.0]
    clock = SimpleNamespace(monotonic=lambda: now[0])
    monkeypatch.setattr("peerdisco_sim.real.inflict.time", clock)
    injector = Stage(tmp_path, Abilities("", "")).injector
    disk = SimpleNamespace(fill=lambda _: None, empty=lambda: None)
    monkeypatch.setattr(injector._cluster.daemons["n1"], "disk", disk)
    monkeypatch.setattr(Daemon, "restart", lambda _: None)
    injector.inflict(Fault(1.0, "disk_full", "n1", {"for_s": 20.0}))
    injector.inflict(Fault(1.0, "disk_low", "n1", {"for_s": 2.0}))
    may_end = []
    for moment in (101.0, 121.0, 160.0):
        now[0] = moment
        may_end.append([injector.may_end(name) for name in ("n1", "n2")])
    assert [[True, False], [True, False], [False, False]] == may_end
    assert injector.may_end("n1", quiet_s=50.0), "it had ended before anybody looked"
    injector.heal()
    assert injector.may_end("n1"), "its disk was full for longer than it should"
    assert not injector.may_end("n2")


@pytest.mark.quick
def test_a_disk_is_emptied_before_its_daemon_is_started_again(tmp_path, monkeypatch):
    """A full one would end it at once, and no supervisor would start it again."""
    injector, done = Stage(tmp_path, Abilities("", "")).injector, []
    for daemon in injector._cluster.daemons.values():
        disk = SimpleNamespace(empty=lambda: done.append("emptied"))
        monkeypatch.setattr(daemon, "disk", disk)
        monkeypatch.setattr(daemon, "restart", lambda: done.append("started"))
    injector.heal()
    assert done == ["emptied", "started"] * 3


@pytest.mark.quick
def test_unhandled_exceptions_are_found_in_a_log_in_groups_too(tmp_path):
    async def fail(error):
        raise error

    async def fail_twice():
        async with asyncio.TaskGroup() as group:
            group.create_task(fail(ValueError("one")))
            group.create_task(fail(KeyError("two")))

    daemon = Daemon("n1", tmp_path, None, None)
    with daemon.log.open("w") as log:
        for program in (fail(OSError("alone")), fail_twice()):
            with pytest.raises((OSError, ExceptionGroup)) as caught:
                asyncio.run(program)
            traceback.print_exception(caught.value, file=log)
    found = [line.partition(" | ")[0] for line in daemon.tracebacks()]
    group = "ExceptionGroup: unhandled errors in a TaskGroup (2 sub-exceptions)"
    assert found == ["OSError: alone", group, "ValueError: one", "KeyError: 'two'"]


@pytest.mark.quick
def test_simulation_only_parts_of_a_schedule_are_listed_as_skipped():
    assert [] == left_out(Schedule())
    schedule = Schedule(
        knobs={"raft.election_timeout": 1.0},
        network={"loss": 0.1},
        workloads=(WorkloadSpec("tags"), WorkloadSpec("blobs")),
        checkers=("raft",),
        heal=False,
    )
    assert [
        "knobs raft.election_timeout",
        "network loss",
        "workloads tags, blobs",
        "checkers raft",
        "heal false",
    ] == [line.partition(":")[0] for line in left_out(schedule)]


@pytest.mark.quick
def test_failed_real_run_prints_its_replay_command(monkeypatch, tmp_path):
    def fail(schedule, _, __, replay):
        return RealReport(schedule.seed, schedule.nodes, replay, violations=[("rule", "detail")])

    monkeypatch.setattr("peerdisco_sim.real.command.execute_real", fail)
    path = tmp_path / "mine.json"
    path.write_bytes(Schedule().encode())
    drawn = "peerdisco simulate real --seed 7 --nodes 4 --minutes 0.1 --loopback"
    for words, replay in (
        (["--seed", "7", "--nodes", "4", "--minutes", "0.1"], drawn),
        ([str(path)], f"peerdisco simulate real {path} --loopback"),
    ):
        clock = SimpleNamespace(monotonic=itertools.count(step=60).__next__)
        monkeypatch.setattr("peerdisco_sim.real.command.time", clock)
        result = CliRunner().invoke(real, [*words, "--loopback", "--json"])
        assert 1 == result.exit_code, result.output
        assert f"\nreplay: {replay}  # " in result.stderr
        assert replay == json.loads(result.stdout.splitlines()[-1])["failed"][0]


# -- the machine ----------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def abilities():
    return find_abilities()


@pytest.fixture
def hosts(abilities):
    if abilities.no_network:
        pytest.skip(f"this machine makes no network namespaces: {abilities.no_network}")
    switch = Switch(f"{PREFIX}{os.getpid()}-test")
    switch.open()
    try:
        yield switch.add(), switch.add()
    finally:
        switch.close()
        assert not [name for name in call("ip", "netns", "list").split() if "-test" in name]


class Echo:
    """Datagrams from one host to another and back."""

    def __init__(self, there):
        def listen():
            server = socket.socket(type=socket.SOCK_DGRAM)
            server.bind((there.address, PORT))
            return server

        self._there = there
        self._server = run_inside(there, listen)
        self._thread = threading.Thread(target=self._serve)
        self._thread.start()

    def _serve(self):
        while True:
            data, address = self._server.recvfrom(100)
            if data == b"end":
                return
            self._server.sendto(data, address)

    def reaches(self, here):
        def ask():
            with socket.socket(type=socket.SOCK_DGRAM) as client:
                client.settimeout(0.3)
                client.sendto(b"?", (self._there.address, PORT))
                try:
                    return client.recv(100) == b"?"
                except TimeoutError:
                    return False

        return run_inside(here, ask)

    def close(self):
        def end():
            with socket.socket(type=socket.SOCK_DGRAM) as client:
                client.sendto(b"end", (self._there.address, PORT))

        run_inside(self._there, end)
        self._thread.join()
        self._server.close()


@pytest.mark.needs_extra("ip", "nft")
def test_hosts_hear_each_other_until_they_are_cut_apart(hosts):
    one, two = hosts
    echo = Echo(two)
    try:
        assert echo.reaches(one)
        two.block([one.address])
        two.block([one.address])
        assert not echo.reaches(one)
        two.unblock([one.address])
        assert not echo.reaches(one), "two faults cut it off, and one of them lasts"
        two.unblock([one.address])
        assert echo.reaches(one)
        one.lose(1.0)
        assert not echo.reaches(one), "the answer is lost"
        one.lose(0.0)
        two.unplug()
        assert not echo.reaches(one)
        two.heal()
        assert echo.reaches(one)
    finally:
        two.heal()
        echo.close()


@pytest.mark.needs_extra("ip", "nft")
def test_namespaces_of_a_killed_run_are_swept_away(abilities):
    if abilities.no_network:
        pytest.skip(f"this machine makes no network namespaces: {abilities.no_network}")
    ended = subprocess.Popen(["true"])
    ended.wait()
    switch = Switch(f"{PREFIX}{ended.pid}")
    switch.open()
    mine = Switch(f"{PREFIX}{os.getpid()}-alive")
    mine.open()
    try:
        removed = sweep()
        assert f"{PREFIX}{ended.pid}-switch" in removed
        assert not [name for name in removed if "alive" in name]
    finally:
        switch.close()
        mine.close()


@pytest.fixture
def disk(abilities, tmp_path):
    if abilities.no_power:
        pytest.skip(f"this machine makes no loop mounts: {abilities.no_power}")
    disk = PowerDisk(tmp_path, "disk", 16)
    try:
        disk.make()
        yield disk
    finally:
        disk.close()
        assert [] == list(tmp_path.iterdir())
        assert str(tmp_path) not in Path("/proc/mounts").read_text()


def synced(path, data):
    with path.open("wb") as file:
        file.write(data)
        file.flush()
        os.fsync(file.fileno())
    directory = os.open(path.parent, os.O_RDONLY)
    os.fsync(directory)
    os.close(directory)


def test_a_power_cut_keeps_what_was_synced_and_nothing_else(disk):
    synced(disk.directory / "synced", b"here")
    (disk.directory / "not synced").write_bytes(b"gone")
    disk.cut()
    with pytest.raises(OSError, match=r"Input/output error|I/O error"):
        synced(disk.directory / "late", b"never")
    disk.unmount()
    disk.mount()
    assert ["synced"] == [path.name for path in disk.directory.iterdir()]
    assert b"here" == (disk.directory / "synced").read_bytes()


def test_a_disk_comes_back_although_another_process_has_a_copy_of_its_mount(disk):
    """As each container and each `ip netns exec` has of all mounts."""
    synced(disk.directory / "synced", b"here")
    holder = subprocess.Popen(
        ["unshare", "--mount", "--propagation", "private", "sh", "-c", "echo; exec sleep 60"],
        stdout=subprocess.PIPE,
    )
    try:
        assert holder.stdout is not None
        holder.stdout.readline()
        for word in (b"once", b"twice"):
            disk.cut()
            disk.unmount()
            disk.mount()
            synced(disk.directory / "later", word)
        assert b"here" == (disk.directory / "synced").read_bytes()
    finally:
        holder.kill()
        holder.communicate()


def test_a_daemon_whose_disk_fails_starts_again_with_what_was_synced(disk, tmp_path, monkeypatch):
    daemon = Daemon("n1", tmp_path, None, disk)
    monkeypatch.setattr(daemon, "start", lambda: None)
    synced(disk.directory / "synced", b"here")
    daemon.fail_disk()
    with pytest.raises(OSError, match=r"Input/output error|I/O error"):
        synced(disk.directory / "late", b"never")
    daemon.restart()
    assert not daemon.has_failed_disk
    synced(disk.directory / "later", b"again")
    assert b"here" == (disk.directory / "synced").read_bytes()


def test_a_full_disk_refuses_until_it_is_emptied(disk):
    disk.fill()
    with pytest.raises(OSError) as refusal:
        (disk.directory / "more").write_bytes(bytes(1 << 20))
    assert errno.ENOSPC == refusal.value.errno
    disk.empty()
    (disk.directory / "more").write_bytes(bytes(1 << 20))


@pytest.mark.quick
def test_a_missing_tool_is_named():
    with pytest.raises(ToolFailed, match="no-such-tool is not installed"):
        call("no-such-tool")
    with pytest.raises(ToolFailed, match="ls /no/such/place"):
        call("ls", "/no/such/place")


# -- all together ---------------------------------------------------------------------------------


@pytest.fixture
def temporary_root(monkeypatch):
    """A folder for this test's cluster, as other tests run theirs at the same time."""
    with tempfile.TemporaryDirectory() as folder:
        monkeypatch.setattr(tempfile, "tempdir", folder)
        yield Path(folder)


@pytest.mark.slow
@pytest.mark.timeout(300)
def test_real_daemons_survive_a_schedule_and_leave_nothing_behind(tmp_path, temporary_root):
    schedule = Schedule(
        nodes=3,
        duration_s=10.0,
        knobs={"raft.election_timeout": 1.0},
        faults=(
            Fault(1.0, "kill", "n2", {"back_s": 1.0}),
            Fault(3.0, "pause", "n3", {"for_s": 1.5}),
            Fault(4.0, "partition", "n1"),
            Fault(5.0, "disk_slow", "any"),
            Fault(6.0, "stop", "any", {"back_s": 0.5}),
            Fault(30.0, "kill", "n1"),
        ),
    )
    path = tmp_path / "schedule.json"
    path.write_bytes(msgspec.structs.replace(schedule, why="a test").encode())
    result = CliRunner().invoke(real, [str(path), "--loopback", "--json"])
    assert 0 == result.exit_code, result.output
    found = json.loads(result.output.splitlines()[-1])
    assert 0 == found["violations"], result.output
    assert {"kill": 1, "pause": 1, "stop": 1} == found["fault_kinds"]
    skipped = sorted(line.partition(":")[0] for line in found["skipped"])
    assert ["disk_slow", "kill", "knobs raft.election_timeout", "partition"] == skipped
    assert found["ops"] > 20
    assert found["jobs"] >= 1
    assert [] == list(temporary_root.glob(f"{PREFIX}*"))
    running = subprocess.run(["ps", "-eo", "args"], capture_output=True, text=True).stdout
    assert f"{temporary_root}/{PREFIX}-" not in running
