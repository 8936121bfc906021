"""What one Python has stored outlives that Python, with real nodes and real interpreters.

Each test runs for two upgrades: from the last release on Python 3.11 to this code on 3.14, and from
this code on 3.14 to this code on 3.15. The interpreters must be on the PATH.
"""

import json
import shutil
import zipfile
from pathlib import Path
from typing import NamedTuple

import pytest

from peerdisco.demo.nodes import join_token_of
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


@pytest.mark.parametrize("upgrade", ["3.11-3.14"], indirect=True)
def test_a_laptop_with_an_unsupported_python_keeps_its_schedule_but_cannot_send_functions(
    upgrade, new_node, source_of, tmp_path
):
    laptop, new = upgrade
    report = write_report_program()
    node = new_node().run(Installation(new.minor, source_of(LAST), tmp_path / "old"))
    laptop.command("schedule", "add", "nightly", "nightly.py", *NEVER)
    laptop.command("schedule", "trigger", "nightly", "--wait")
    node.run(new)
    laptop.command("schedule", "trigger", "nightly", "--wait")
    laptop.command("run", "nightly.py")
    assert report.read_text().split() == [laptop.minor, new.minor, new.minor]
    for packages in ("None", "['six']"):
        program = f"import peerdisco; list(peerdisco.map(lambda n: n, [1], packages={packages}))"
        assert "Submit it with Python 3.14 or later" in laptop.run("-c", program, check=False)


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


ASK = """
import collections, dataclasses, datetime, decimal, enum, fractions, pathlib, sys, typing, uuid
import peerdisco

@dataclasses.dataclass(frozen=True)
class Question:
    text: str
    source: pathlib.Path | None = None

@dataclasses.dataclass(slots=True, frozen=True)
class Slotted:
    number: int

class Point(typing.NamedTuple):
    x: int

class Colour(enum.Enum):
    RED = 1

class Plain:
    @dataclasses.dataclass
    class Inner:
        number: int

    def __init__(self, text):
        self.text = text

def ask(argument):
    with open(BILL, "a") as bill:
        bill.write("x")
    return repr(type(argument).__name__)

ARGUMENTS = [
    Question("a"), Question("b", pathlib.Path("a") / "b"), Slotted(1), Point(1), Colour.RED,
    Plain.Inner(1),
    Plain("a"), pathlib.PurePosixPath("a") / "b/c", frozenset({Question("c"), Question("d")}),
    datetime.datetime(2027, 1, 1, tzinfo=datetime.UTC), decimal.Decimal("1.5"), uuid.UUID(int=1),
    fractions.Fraction(1, 3), collections.OrderedDict(a=1), "plain", Question,
]
"""
MAP = """
BILL = str(pathlib.Path("bill").resolve())
new = [Question(word) for word in sys.argv[1:] if word != "accept"]
options = {"remember": "answers", "accept_remembered": "accept" in sys.argv}
open(BILL, "w").close()
answers = list(peerdisco.map(ask, ARGUMENTS + new, **options))
assert answers == [repr(type(argument).__name__) for argument in ARGUMENTS + new]
print("paid", len(open(BILL).read()))
"""


@pytest.mark.parametrize("place", ["cluster", "laptop"])
def test_remembered_results_are_found_and_only_new_arguments_are_paid(
    upgrade, new_node, monkeypatch, tmp_path, place
):
    old, new = upgrade
    Path("ask.py").write_text(ASK + MAP)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    node = new_node().run(old) if place == "cluster" else None
    assert "paid 16" in old.run("ask.py")
    if node:
        node.run(new)
    assert "accept_remembered=True" in new.run("ask.py", check=False)
    assert Path("bill").read_text() == ""
    assert "paid 1\n" in new.run("ask.py", "accept", "new")
    assert "paid 1\n" in new.run("ask.py", "new", "newer")


@pytest.mark.parametrize("upgrade", ["3.11-3.14"], indirect=True)
def test_the_last_release_has_keys_that_are_converted_on_the_same_python(
    upgrade, new_node, source_of, tmp_path
):
    _, new = upgrade
    old = Installation(new.minor, source_of(LAST), tmp_path / "old")
    Path("ask.py").write_text(ASK + MAP)
    node = new_node().run(old)
    assert "paid 16" in old.run("ask.py")
    assert "Upgrade all nodes first" in new.run("ask.py", "accept", check=False)
    assert "paid 0" in old.run("ask.py")
    node.run(new)
    for installation in (old, new):
        assert "accept_remembered=True" in installation.run("ask.py", check=False)
        assert Path("bill").read_text() == ""
    assert "paid 1\n" in new.run("ask.py", "accept", "new")
    assert "paid 0" in old.run("ask.py", "accept", "new")


@pytest.mark.parametrize("upgrade", ["3.14-3.15"], indirect=True)
def test_equal_arguments_have_equal_keys_on_both_pythons(upgrade, new_node):
    show_keys = """
from peerdisco.worker.calls.keys import identify
for argument in ARGUMENTS:
    print(type(argument), identify((argument,)).key.hex())
"""
    Path("keys.py").write_text(ASK + show_keys)
    assert upgrade.old.run("keys.py") == upgrade.new.run("keys.py")


STORE_CODE = """
import dataclasses, sys, peerdisco

@dataclasses.dataclass
class Line:
    slope: int

    def at(self, x):
        return self.slope * x

def fit(slope):
    return lambda x: slope * x

def store():
    list(peerdisco.map(fit, [2], name="functions", remember="fitted"))
    list(peerdisco.map(Line, [2], name="lines"))
    for name, make in (("functions", fit), ("lines", Line)):
        job = peerdisco.Job().run(input=["raw://a"], map=lambda *_: [(0, make(2))])
        peerdisco.DDFS().tag(name, job.wait())

def records(tag):
    return [value for _, value in peerdisco.result_iterator([f"tag://{tag}"], trusted=True)]

def in_task(tag):
    job = peerdisco.Job().run(
        input=[f"tag://{tag}"], map=lambda pair, _: [(0, isinstance(pair[1], Line) or pair[1](1))],
        map_reader=peerdisco.functions.chain_reader,
    )
    return list(job.result())

import peerdisco.functions
exec(sys.argv[1])
"""


def test_stored_code_is_refused_and_stored_instances_use_the_current_class(upgrade, new_node):
    old, new = upgrade
    Path("code_.py").write_text(STORE_CODE)
    node = new_node().run(old)
    old.run("code_.py", "store()")
    node.run(new)
    lines = "list(peerdisco.Map('lines', trusted=True))"
    read = f"print([line.at(10) for line in {lines} + records('lines')], in_task('lines'))"
    assert "[20, 20] [(0, True)]" in new.run("code_.py", read)
    for statement in (
        "list(peerdisco.Map('functions', trusted=True))",
        "list(peerdisco.map(fit, [2], remember='fitted', accept_remembered=True))",
        "records('functions')",
        "in_task('functions')",
        f"del Line; {lines}",
        "del Line; records('lines')",
    ):
        assert "another version of Python" in new.run("code_.py", statement, check=False), statement


def test_the_bytecode_of_the_standard_library_is_recognized_only_by_its_own_python(
    upgrade, new_node
):
    dump = """
import glob, os, pickle, sys
from peerdisco.program.bytecode import walk_code
files = glob.glob(os.path.dirname(os.__file__) + "/*.py")
modules = [compile(open(file, "rb").read(), file, "exec") for file in files]
codes = [code.co_code for module in modules for code in walk_code(module)]
pickle.dump(codes, open(sys.argv[1], "wb"))
"""
    judge = """
import pickle
from peerdisco.program.bytecode import is_own_bytecode
print([set(map(is_own_bytecode, pickle.load(open(name, "rb")))) for name in ("old", "new")])
"""
    upgrade.old.run("-c", dump, "old")
    upgrade.new.run("-c", dump, "new")
    assert upgrade.new.run("-c", judge) == "[{False}, {True}]\n"
    assert upgrade.old.minor == "3.11" or upgrade.old.run("-c", judge) == "[{True}, {False}]\n"


def test_temporary_results_wait_for_their_node_and_fail_clearly_without_their_files(
    upgrade, new_node
):
    old, new = upgrade
    submit = """
import peerdisco
job = peerdisco.Job().run(input=["raw://x"], map=lambda line, _: [(line, 1)], temporary=True)
job.wait()
open("name", "w").write(job.name)
"""
    read = "import peerdisco; print(list(peerdisco.Job(open('name').read()).result()))"
    holder = new_node().run(old)
    old.run("-c", submit)
    others = [new_node().run(new, join_token_of(holder)) for _ in range(2)]
    is_safe = "import peerdisco; print(peerdisco.connect().status().verdict.can_lose)"
    wait_until(lambda: new.run("-c", is_safe) == "1\n", "fault tolerance")
    holder.stop()
    wait_until(lambda: not any(node.is_ready(3) for node in others), "the holder's absence")
    holder.run(new).wait_ready(3)
    assert "[('x', 1)]" in new.run("-c", read)

    holder.stop()
    shutil.rmtree(holder.root / "segments")
    holder.run(new).wait_ready(3)
    error = new.run("-c", read, check=False)
    assert f"must be computed again, which needs Python {old.minor}" in error
