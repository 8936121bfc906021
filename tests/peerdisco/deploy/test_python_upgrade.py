"""`deploy --upgrade` from the last release on Debian's Python, with the hosts of `ssh_hosts.py`."""

import json
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from itertools import pairwise

import pytest

from peerdisco.jobpack import PYTHON
from tests import conda_python
from tests.released.nodes import LAST, RELEASES, take_out
from tests.ssh_hosts import QUICK, network, until
from tests.wheels import WORKERS_NEED, Wheels, build_wheel

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1800)]

NAMES = ("ada@node1", "ada@node2", "ada@node3")
WAIT_S = 600
EVERY_MINUTE = """
import peerdisco
assert [2, 4] == list(peerdisco.map(lambda number: number * 2, [1, 2]))
"""
LOAD = """
import os, time, peerdisco

def double(number):
    time.sleep(0.2)
    return number * 2

def list_numbers():
    number = 0
    while not os.path.exists("/srv/stop"):
        yield (number := number + 1)
        time.sleep(0.5)

with peerdisco.Executor() as executor:
    futures = {number: executor.submit(double, number) for number in list_numbers()}
    assert all(future.result() == number * 2 for number, future in futures.items())
print(len(futures))
"""


@pytest.fixture
def net(tmp_path):
    (tmp_path / "net").mkdir()
    with network(tmp_path / "net") as made:
        yield made


@pytest.fixture
def old_python(tmp_path):
    """The interpreter of an installation of the last release."""
    source = take_out(RELEASES[LAST].commit, tmp_path / "source")
    subprocess.run(["/usr/bin/python3", "-m", "venv", tmp_path / "old"], check=True)
    python = tmp_path / "old/bin/python"
    subprocess.run([python, "-m", "pip", "install", "-q", f"{source}[packages]"], check=True)
    return python


def publish_wheels(net, old_python):
    """Give all machines an index, in which `compiled` 1.0 has no wheel for our Python."""
    index = Wheels(net.operator.folder).folder
    download = ["-m", "pip", "download", "-q", "-d", index, *WORKERS_NEED, "zstd"]
    subprocess.run([old_python, *download], check=True)
    tag = subprocess.check_output([old_python, "-c", "import sys; print(sys.version_info[1])"])
    build_wheel(index, "compiled", "1.0", tag=f"cp3{int(tag)}-cp3{int(tag)}-manylinux1_x86_64")
    build_wheel(index, "compiled", "2.0")
    for host in net.hosts:
        shutil.copytree(index, host.folder / "wheels")


def test_a_cluster_changes_its_python_under_load_and_keeps_its_schedules(net, old_python):
    def run_old(*words):
        return net.operator.run(old_python, "-P", *words).stdout

    def upgrade(*more):
        options = ("--extras", "packages", "--python-archive", conda_python.make_archive(), *more)
        return net.peerdisco("deploy", "--upgrade", *NAMES, *options, check=False)

    def list_pythons():
        nodes = json.loads(net.peerdisco("nodes", "--json").stdout)
        return sorted(node["python"] for node in nodes)

    def show(schedule):
        return json.loads(net.peerdisco("schedule", "show", schedule, "--json").stdout)

    for _ in NAMES:
        net.add_host(has_python=False)
    publish_wheels(net, old_python)
    run_old("-m", "peerdisco", "deploy", *NAMES, "--with", "compiled==1.0", "--", *QUICK[2:])
    before = list_pythons()
    assert PYTHON not in before
    (net.operator.folder / "often.py").write_text(EVERY_MINUTE)
    (net.operator.folder / "locked.py").write_text("import compiled")
    add = ("-m", "peerdisco", "schedule", "add")
    run_old(*add, "often", "/srv/often.py", "--cron", "* * * * *", "--keep-runs", "100")
    run_old(*add, "locked", "/srv/locked.py", "--cron", "@yearly", "--packages", "compiled==1.0")

    refused = upgrade().stderr
    assert "--with NAME==VERSION" in refused
    assert "no node was upgraded" in refused
    refused = upgrade("--without", "compiled").stderr
    assert "no node was upgraded" in refused
    assert "peerdisco schedule relock locked --package" in refused
    assert before == list_pythons()
    net.peerdisco("schedule", "relock", "locked", "--package", "compiled==2.0")

    with ThreadPoolExecutor() as pool:
        try:
            load = pool.submit(run_old, "-c", LOAD)
            waited = upgrade("--without", "compiled", "--timeout", "2m").stderr
            assert f"this is the last node with Python {before[0]}" in waited, waited
            assert [before[0], PYTHON, PYTHON] == list_pythons()
        finally:
            (net.operator.folder / "stop").touch()
        assert int(load.result()) > 0
    finished = upgrade("--without", "compiled")
    assert finished.returncode == 0, finished.stderr
    assert f"The schedule locked now runs on Python {PYTHON}" in finished.stderr
    assert [PYTHON] * 3 == list_pythons()

    net.peerdisco("schedule", "trigger", "locked", "--wait")
    net.operator.run(sys.executable, "-c", EVERY_MINUTE)
    count = len(show("often")["runs"])
    until(lambda: len(show("often")["runs"]) > count + 1, WAIT_S, pause_s=5)
    _, *runs = show("often")["runs"]
    assert {"done"} == {run["state"] for run in runs}
    assert all(later["since"] == earlier["time"] for later, earlier in pairwise(runs))
