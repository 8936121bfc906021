"""What one Python has stored outlives that Python, with real nodes and real interpreters.

Each test runs for two upgrades: from the last release on Python 3.11 to this code on 3.14, and from
this code on 3.14 to this code on 3.15. The interpreters must be on the PATH.
"""

import json
import zipfile
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.peerdisco.end_to_end.conftest import NORMAL_PRIORITY, wait_until
from tests.released.nodes import LAST, ROOT
from tests.released.pythons import Installation, Node

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

NEVER = ("--cron", "0 0 29 2 *")


class Upgrade(NamedTuple):
    old: Installation
    new: Installation


@pytest.fixture(scope="module", params=["3.11-3.14", "3.14-3.15"])
def upgrade(request, source_of, tmp_path_factory):
    old, new = request.param.split("-")
    folder = tmp_path_factory.mktemp("pythons")
    source = source_of(LAST) if old == "3.11" else ROOT
    return Upgrade(Installation(old, source, folder / old), Installation(new, ROOT, folder / new))


@pytest.fixture
def new_node(tmp_path, monkeypatch):
    """Returns a node that has not started yet. Commands connect to the newest such node."""
    nodes = []
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))

    def new_node():
        nodes.append(Node(tmp_path, f"node-{len(nodes)}", ("--slots", "2", *NORMAL_PRIORITY)))
        monkeypatch.setenv("PEERDISCO", nodes[-1].http)
        return nodes[-1]

    yield new_node
    for node in nodes:
        node.stop()


def write_report_program(imports="sys"):
    """Write a program that appends its Python version to a file, and return that file."""
    report = Path("report.txt").resolve()
    Path("nightly.py").write_text(
        f"import {imports}, sys\n"
        f"print('%d.%d' % sys.version_info[:2], file=open({str(report)!r}, 'a'))\n"
    )
    return report


def write_wheel(name, version, tag="py3-none-any"):
    """Write a wheel with an empty module, which no index has."""
    path = Path(f"{name}-{version}-{tag}.whl").resolve()
    info = f"{name}-{version}.dist-info"
    with zipfile.ZipFile(path, "w") as wheel:
        wheel.writestr(f"{name}.py", "")
        wheel.writestr(
            f"{info}/METADATA", f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n"
        )
        wheel.writestr(f"{info}/WHEEL", f"Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: {tag}\n")
        wheel.writestr(f"{info}/RECORD", "")
    return path


def show(installation, name):
    return json.loads(installation.command("schedule", "show", name, "--json"))


def test_a_schedule_runs_on_the_later_python_and_its_backup_restores(upgrade, new_node):
    old, new = upgrade
    report = write_report_program()
    node = new_node().run(old)
    old.command("schedule", "add", "nightly", "nightly.py", *NEVER)
    old.command("schedule", "trigger", "nightly", "--wait")
    old.command("backup", "backup", "disco:job-schedule:*")
    Path("nightly.py").unlink()
    node.run(new)
    new.command("schedule", "trigger", "nightly", "--wait")
    later, earlier = show(new, "nightly")["runs"]
    assert later["since"] == earlier["time"]
    node.stop()

    new_node().run(new)
    new.command("restore", "backup")
    new.command("schedule", "trigger", "nightly", "--wait")
    assert report.read_text().split() == [old.minor, new.minor, new.minor]


def test_one_command_resolves_the_same_packages_for_the_later_python(upgrade, new_node):
    old, new = upgrade
    report = write_report_program("our_private_library, six, markupsafe")
    wheel = write_wheel("our_private_library", "1.0")
    node = new_node().run(old)
    packages = f"six==1.16.0,markupsafe,{wheel}"
    old.command("schedule", "add", "nightly", "nightly.py", "--packages", packages, *NEVER)
    old.command("schedule", "trigger", "nightly", "--wait")
    old.command("backup", "backup", "disco:job-schedule:*")
    Path("nightly.py").unlink()
    wheel.unlink()
    assert new.run("-c", FIND_PROBLEMS, new.minor).strip() == ""

    node.run(new)
    if old.minor == "3.11":
        wait_until(lambda: "schedule relock" in new.command("status"), "the warning")
        new.command("schedule", "trigger", "nightly")
        wait_until(lambda: "relock" in show(new, "nightly")["problem"], "the blocked run")
    [outcome] = json.loads(new.command("schedule", "relock", "--json"))
    assert (outcome["python"], outcome["new_packages"]) == (new.minor, [])
    assert "No schedule was changed" in new.command("schedule", "relock")
    if old.minor != "3.11":
        new.command("schedule", "trigger", "nightly")
    states = lambda: [run["state"] for run in show(new, "nightly")["runs"]]  # noqa: E731
    wait_until(lambda: states() == ["done", "done"], "the run that was due", 240)
    later, earlier = show(new, "nightly")["runs"]
    assert later["since"] == earlier["time"]
    wait_until(lambda: "schedule relock" not in new.command("status"), "the end of the warning")
    node.stop()

    new_node().run(new)
    assert ("relock nightly" in new.command("restore", "backup")) == (old.minor == "3.11")
    new.command("schedule", "relock", "nightly")
    assert show(new, "nightly")["paused"]
    new.command("schedule", "trigger", "nightly", "--wait")
    assert report.read_text().split() == [old.minor, new.minor, new.minor]


FIND_PROBLEMS = """
import sys, peerdisco
from peerdisco.client.packages.relocking import find_lock_problems
for outcome in find_lock_problems(peerdisco.connect(), sys.argv[1]):
    print(outcome.describe())
"""


def test_a_package_without_a_build_is_found_beforehand_and_can_be_changed(upgrade, new_node):
    old, new = upgrade
    report = write_report_program("markupsafe")
    version = {"3.11": "2.1.5", "3.14": "3.0.3"}[old.minor]  # Neither has a later Python's wheel.
    node = new_node().run(old)
    add = ("schedule", "add", "nightly", "nightly.py", *NEVER)
    old.command(*add, "--packages", f"markupsafe=={version}")
    problem = new.run("-c", FIND_PROBLEMS, new.minor)
    assert f"markupsafe=={version}" in problem
    assert "relock nightly --package" in problem
    assert "markupsafe" in new.command("schedule", "relock", "--python", new.minor, check=False)
    assert show(new, "nightly")["version"] == 1

    new.command("schedule", "relock", "nightly", "--package", f"markupsafe>{version}")
    new.command("schedule", "trigger", "nightly", "--wait")
    assert new.run("-c", FIND_PROBLEMS, new.minor).strip() == ""
    node.run(new)
    new.command("schedule", "relock")
    new.command("schedule", "trigger", "nightly", "--wait")
    assert report.read_text().split() == [old.minor, new.minor]


def test_a_public_package_never_replaces_a_private_one_of_the_same_name(upgrade, new_node):
    old, new = upgrade
    write_report_program("six")
    abi = "cp" + old.minor.replace(".", "")
    wheel = write_wheel("six", "1.16.0", f"{abi}-{abi}-manylinux2014_x86_64.manylinux2014_aarch64")
    node = new_node().run(old)
    old.command("schedule", "add", "nightly", "nightly.py", "--packages", str(wheel), *NEVER)
    node.run(new)
    assert "somebody else's package" in new.command("schedule", "relock", check=False)
    Path("wheels").mkdir()
    write_wheel("six", "1.16.0").move_into("wheels")
    new.command("schedule", "relock", "--wheels", "wheels")
    new.command("schedule", "trigger", "nightly", "--wait")
