"""`make test-deployments`: a deployed node on a real kernel, with reboots, power cuts and limits.

It needs root, mmdebstrap and qemu-system-x86, and about an hour, so no other target collects it.
"""

import os
import random
import threading
import time
from functools import partial
from io import BytesIO
from itertools import count

import pytest

import peerdisco
from peerdisco import DDFS, Job, PeerdiscoError
from tests.deploy.virtual_machine import BOOT_S_MAX, Machine

pytestmark = pytest.mark.timeout(3 * 3600)

CUTS = int(os.environ.get("POWER_CUTS") or 20)
LIMIT_MB = 700
GROUP = "/sys/fs/cgroup/system.slice/peerdisco.service"


@pytest.fixture(scope="module")
def machine(tmp_path_factory):
    made = Machine(tmp_path_factory.mktemp("machine"))
    try:
        made.boot()
        made.deploy()
        made.cut_power()
        made.boot()
        yield made
    finally:
        made.close()


def test_a_deployed_node_returns_with_its_variables_and_packages(machine):
    def look(_):
        import tiny

        return tiny.__version__, os.getenv("KEY")

    for _ in ("a power cut just after deploy", "a reboot"):
        assert [("1.0", "hush")] == list(peerdisco.map(look, [0], peer=machine.cluster()))
        assert '"trying"' not in machine.shell("cat /opt/peerdisco/state.json")
        assert machine.shell("peerdisco version")
        machine.shut_down()
        machine.boot()


def greedy_tasks():
    """Functions that take memory without end. They are local, so that they are sent as they are.

    They pause, since emulation slows the node's Python down far more than a fill of memory.
    """

    def alone(_):
        held = []
        while True:
            held.append(b"x" * (4 << 20))
            time.sleep(0.1 * (len(held) > 120))

    def in_a_tmpfs(_):
        import tempfile

        with tempfile.TemporaryFile(dir="/dev/shm") as file:
            while True:
                file.write(b"x" * (4 << 20))
                time.sleep(0.1 * (file.tell() > 480 << 20))

    return {"heap": alone, "tmpfs": in_a_tmpfs}


@pytest.mark.parametrize(
    ("limit", "where", "setup"),
    [
        ("MemoryMax", "heap", "true"),
        ("MemoryHigh", "heap", "true"),
        ("MemoryMax", "tmpfs", "true"),
        ("MemoryMax", "heap", "swapon /swap; sysctl vm.swappiness=0"),
        ("MemoryMax", "heap", "swapon /swap; systemctl set-property peerdisco MemorySwapMax=0"),
    ],
    ids=["max", "high", "tmpfs", "no swappiness", "no swap for the group"],
)
def test_a_node_survives_by_killing_a_task_that_exceeds_the_memory_limit(
    machine, limited, limit, where, setup
):
    machine.shell(f"systemctl set-property peerdisco {limit}={LIMIT_MB}M; {setup}")
    process = machine.shell("systemctl show -P MainPID peerdisco")
    with pytest.raises(PeerdiscoError, match="ran out of memory and ended the task"):
        list(peerdisco.map(greedy_tasks()[where], [0], peer=machine.cluster()))
    assert [2] == list(peerdisco.map(abs, [-2], peer=machine.cluster()))
    assert process == machine.shell("systemctl show -P MainPID peerdisco")
    assert "oom_kill 0" in machine.shell(f"cat {GROUP}/memory.events")


def test_memory_shared_by_forked_processes_is_counted_once(machine, limited):
    def forked(_):
        import multiprocessing

        from peerdisco.host.hardware.free_memory import memory_of_tree

        held = b"x" * (300 << 20)
        with multiprocessing.get_context("fork").Pool(4) as pool:
            pool.map(abs, range(4))
            return memory_of_tree(os.getpid()) / len(held)

    machine.shell(f"systemctl set-property peerdisco MemoryMax={LIMIT_MB}M")
    (share,) = peerdisco.map(forked, [0], peer=machine.cluster())
    assert 1 < share < 1.3


@pytest.fixture
def limited(machine):
    machine.shell("[ -e /swap ] || { fallocate -l 1G /swap; chmod 600 /swap; mkswap /swap; }")
    yield
    free = " ".join(f"Memory{name}=infinity" for name in ("Max", "High", "SwapMax"))
    machine.shell(f"systemctl set-property peerdisco {free}; swapoff -a; sysctl vm.swappiness=60")


class Clients:
    """Put files, append to a tag and submit jobs until told to stop; note what is acknowledged."""

    def __init__(self, cluster, name):
        self._cluster, self._name, self._stop = cluster, name, threading.Event()
        self.files, self.entries, self.jobs = {}, [], {}
        works = (self._put, 0.1), (self._append, 0.1), (self._submit, 8)
        self._threads = [threading.Thread(target=self._repeat, args=one) for one in works]

    def __enter__(self):
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_):
        self._stop.set()
        for thread in self._threads:
            thread.join()

    def await_more(self):
        """Wait until something new of each kind has been acknowledged."""
        kinds, deadline = (self.files, self.entries, self.jobs), time.monotonic() + BOOT_S_MAX
        before = list(map(len, kinds))
        while any(len(kind) == had for kind, had in zip(kinds, before, strict=True)):
            assert time.monotonic() < deadline, "the node acknowledges nothing"
            time.sleep(0.1)

    def lost(self):
        """What was acknowledged, and is not there."""
        ddfs = DDFS(self._cluster)
        checks = {tag: partial(self._has_file, tag, data) for tag, data in self.files.items()}
        checks |= {job: partial(self._has_result, job, n) for job, n in self.jobs.items()}
        logged = {url for url, *_ in ddfs.urls(self._name)} if ddfs.exists(self._name) else set()
        lost = [url for url in self.entries if url not in logged]
        for name, check in checks.items():
            try:
                lost += [] if check() else [f"{name}: it differs"]
            except PeerdiscoError as error:
                lost.append(f"{name}: {error}")
        return lost

    def _has_file(self, tag, data):
        return {file.read() for file in DDFS(self._cluster).pull(tag)} == {data}

    def _has_result(self, job, number):
        return [("sum", 3 * number)] == list(Job(job, self._cluster).result())

    def _repeat(self, work, pause_s):
        for number in count():
            try:
                work(number)
            except PeerdiscoError:
                self._stop.wait(1)
            if self._stop.wait(pause_s):
                return

    def _put(self, number):
        tag, data = f"{self._name}:{number}", random.randbytes(random.choice([100, 300_000]))
        DDFS(self._cluster).push(tag, [(BytesIO(data), "file")])
        self.files[tag] = data

    def _append(self, number):
        DDFS(self._cluster).tag(self._name, [[url := f"raw://{number}"]])
        self.entries.append(url)

    def _submit(self, number):
        job = Job(self._name, self._cluster).run(
            input=[f"raw://{number}", f"raw://{2 * number}"],
            map=lambda line, _: [("sum", int(line))],
            reduce=lambda pairs, _: [("sum", sum(value for _, value in pairs))],
            save_results=True,
        )
        self.jobs[job.name] = number


def lost_in_cuts(machine, name, cuts):
    with Clients(machine.cluster(), name) as clients:
        for _ in range(cuts):
            clients.await_more()
            time.sleep(random.uniform(0, 12))
            machine.cut_power()
            machine.boot()
    print(len(clients.files), "puts,", len(clients.entries), "appends,", len(clients.jobs), "jobs")
    return clients.lost()


def test_all_that_was_acknowledged_outlasts_power_cuts(machine):
    assert [] == lost_in_cuts(machine, "synced", CUTS)


def test_without_fsync_a_power_cut_loses_acknowledged_data(machine):
    """So the cuts do lose the page cache. This comes last, since it may ruin the node's data."""
    folder = "/run/systemd/system/peerdisco.service.d"  # until the next boot
    machine.shell(
        f"mkdir -p {folder}; printf '[Service]\\nEnvironment=LD_PRELOAD=libeatmydata.so\\n' "
        f">{folder}/unsynced.conf; systemctl daemon-reload; systemctl restart peerdisco; sync"
    )
    lost = lost_in_cuts(machine, "unsynced", 1)
    print(len(lost), "are lost")
    assert lost
