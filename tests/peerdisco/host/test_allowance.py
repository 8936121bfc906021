"""What a container may use, read from files as the kernel shows them."""

import os

import pytest

from peerdisco.host.hardware import allowance
from peerdisco.host.hardware.allowance import allowed_cores, allowed_memory
from tests.peerdisco.host.control_groups import MIB, machine

pytestmark = pytest.mark.ci


@pytest.fixture(autouse=True)
def big_machine(monkeypatch):
    monkeypatch.setattr(allowance, "_cores", lambda: 64)


@pytest.mark.parametrize(
    ("groups", "files", "cores"),
    [
        ("0::/\n", {"cpu.max": "200000 100000"}, 2),
        ("0::/\n", {"cpu.max": "150000 100000"}, 2),
        ("0::/\n", {"cpu.max": "10000 100000"}, 1),
        ("0::/\n", {"cpu.max": "max 100000"}, 64),
        ("0::/\n", {}, 64),
        ("0::/pod/app\n", {"pod/cpu.max": "300000 100000", "pod/app/cpu.max": "max 100000"}, 3),
        ("0::/pod/app\n", {"pod/cpu.max": "900000 100000", "pod/app/cpu.max": "400000 100000"}, 4),
        (
            "5:cpu,cpuacct:/docker/1f\n0::/\n",
            {"cpu/cpu.cfs_quota_us": "250000", "cpu/cpu.cfs_period_us": "100000"},
            3,
        ),
        (
            "5:cpu:/a\n4:memory:/b\n",
            {"cpu/a/cpu.cfs_quota_us": "-1", "cpu/a/cpu.cfs_period_us": "100000"},
            64,
        ),
        ("nonsense\n", {"cpu.max": "100000 100000"}, 64),
    ],
    ids=[
        "version 2", "a part of a core", "less than one", "no quota", "not told",
        "the group above", "the smaller one", "version 1 in a container", "version 1 without",
        "not understood",
    ],
)  # fmt: skip
def test_allowed_cores_follow_the_cgroup_quota(tmp_path, groups, files, cores):
    assert cores == allowed_cores(machine(tmp_path, groups, files))


def test_pinned_cores_count_where_the_quota_is_higher(tmp_path, monkeypatch):
    monkeypatch.setattr(allowance, "_cores", lambda: 2)
    assert 2 == allowed_cores(machine(tmp_path, "0::/\n", {"cpu.max": "800000 100000"}))


@pytest.mark.parametrize(
    ("groups", "files", "mib"),
    [
        ("0::/\n", {"memory.max": str(5 * MIB)}, 5),
        ("0::/a\n", {"a/memory.max": "max", "a/memory.high": str(4 * MIB)}, 4),
        ("0::/a\n", {"a/memory.max": str(9 * MIB), "memory.max": str(3 * MIB)}, 3),
        ("4:memory:/docker/1f\n", {"memory/memory.limit_in_bytes": str(6 * MIB)}, 6),
    ],
    ids=["version 2", "the mark where it slows down", "the group above", "version 1"],
)
def test_memory_is_that_of_the_container(tmp_path, groups, files, mib):
    assert mib * MIB == allowed_memory(machine(tmp_path, groups, files))


def test_without_a_limit_memory_is_that_of_the_machine(tmp_path):
    installed = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    unlimited = {"memory/memory.limit_in_bytes": "9223372036854771712"}
    assert installed == allowed_memory(machine(tmp_path / "1", "4:memory:/\n", unlimited))
    assert installed == allowed_memory(machine(tmp_path / "2", "0::/\n", {"memory.max": "max"}))
    assert installed == allowed_memory(tmp_path / "nothing there")
