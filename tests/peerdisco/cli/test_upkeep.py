"""`peerdisco ddfs gc`, `peerdisco layout` and `peerdisco dht`: their output and questions."""

import contextlib
import json
import time
from typing import TYPE_CHECKING, Any

import pytest

from peerdisco_common.rest.upkeep import (
    LayoutPlan,
    NodeScrub,
    NodeStorage,
    PassView,
    PlannedNode,
    RepairView,
    ScrubView,
    StorageView,
    UsageView,
)
from tests.whole_node import two_nodes

if TYPE_CHECKING:
    from collections.abc import Callable

    Run = Callable[..., Any]
    Tell = Callable[[str, object], None]


@pytest.fixture(scope="module")
def whole_node():
    """One of two nodes, whose garbage collection deletes new blobs too."""
    settings = {"storage.lease_s": 0.0}
    with two_nodes(settings) as (first, _):
        yield first


@pytest.fixture
def tell(whole_node, monkeypatch):
    """Makes the node report conditions that a test cannot cause."""
    with contextlib.ExitStack() as stack:

        def tell(route, answer):
            listener = whole_node.serving(whole_node.app({route: answer}))
            monkeypatch.setenv("PEERDISCO", stack.enter_context(listener))

        yield tell


def push(run, tag, data, directory):
    """Store a file in a tag; the blob's id."""
    file = directory / "file"
    file.write_bytes(data)
    done = run("ddfs", "push", tag, str(file))
    assert done.exit_code == 0, done.output
    blob: str = done.output.split()[0].removeprefix("blob:")
    return blob


def test_unreferenced_blobs_are_collected(run_there, tmp_path):
    """A dry run says which ones and why; a collection is followed until its end."""
    push(run_there, "gc:kept", b"kept", tmp_path)
    blob = push(run_there, "gc:gone", bytes(1 << 20), tmp_path)
    assert run_there("ddfs", "rm", "--now", "gc:gone").exit_code == 0
    output = run_there("ddfs", "gc", "--dry-run").output
    assert "a dry run" in output
    reason = "not referenced by a tag, and its lease has expired"
    assert f"{blob}\t1.0 MB\tmoved to the trash: {reason}\n" in output
    done = run_there("ddfs", "gc")
    assert done.exit_code == 0
    assert "generation 2: done\n1 blob referenced by " in done.output
    assert " tags and other registers\n" in done.output
    assert "moved to the trash: 2 copies, 2.1 MB\n" in done.output
    assert done.output == run_there("ddfs", "gc", "--status").output


@pytest.mark.quick
def test_collections_are_held_and_released(run_there):
    assert run_there("ddfs", "gc", "--hold").output == "garbage collection is on hold\n"
    refused = run_there("ddfs", "gc")
    assert refused.exit_code == 1
    assert "on hold" in refused.output
    assert "on hold" in run_there("ddfs", "gc", "--status").output
    assert json.loads(run_there("ddfs", "gc", "--release", "--json").output) == {"held": False}


@pytest.mark.quick
def test_the_layout_is_shown_and_changes_are_planned_before_they_are_made(run_there, tmp_path):
    def state():
        line = run_there("layout", "show").stdout.splitlines()[1]
        assert line.startswith("node-b\t")
        return str(line.split("\t")[1])

    push(run_there, "layout:data", b"data", tmp_path)
    lines = run_there("layout", "show").stdout.splitlines()
    assert lines[0].split("\t")[:4] == ["node-a", "up", "", "4096"]
    for command in (("plan", "drain", "node-b"), ("drain", "node-b", "--dry-run")):
        done = run_there("layout", *command)
        assert done.stdout.splitlines()[1].startswith("node-b\t4096\t0\t0\t0 B\t")
        assert "0 copies, 0 B to move; 0 % of replica assignments" in done.stderr
        assert "copies of all data falls from 2 to 1" in done.stderr
        assert state() == "up"
    refused = run_there("layout", "remove", "node-b")
    assert refused.exit_code == 1
    assert "drain it first" in refused.output
    assert "epoch " in run_there("layout", "drain", "node-b").output
    assert state() == "draining"
    assert run_there("layout", "remove", "node-b", "--force").exit_code == 0
    assert state() == "gone"
    assert run_there("layout", "add", "node-b").exit_code == 0
    assert state() == "up"
    assert run_there("layout", "replicas", "3").exit_code == 0
    assert run_there("layout", "plan", "replicas", "many").exit_code == 2
    assert "not in the layout" in run_there("layout", "drain", "nobody").output
    planned = json.loads(run_there("layout", "plan", "add", "node-a", "--json").output)
    assert (planned["moved"], planned["copies"]) == (0, 2)


@pytest.mark.quick
def test_a_plan_names_nodes_of_unknown_contents(run_there, tell):
    node = PlannedNode(
        id="1",
        name="node-a",
        partitions_before=4096,
        partitions_after=4096,
        blobs_in=5,
        bytes_in=5 << 20,
    )
    plan = LayoutPlan(
        nodes=(node,), moved=1024, homes=8192, blobs=5, bytes=5 << 20, unknown=("node-c",)
    )
    tell("POST /api/v1/layout/plan", plan)
    done = run_there("layout", "plan", "drain", "node-b")
    assert done.stdout == "node-a\t4096\t4096\t5\t5.2 MB\t1\n"
    assert "5 copies, 5.2 MB to move; 12 % of replica assignments" in done.stderr
    assert "node-c did not report" in done.stderr


def test_giving_up_a_node_needs_a_confirmation_of_the_loss(run_there, monkeypatch, tmp_path):
    with two_nodes() as (first, second):
        monkeypatch.setenv("PEERDISCO", first.address)
        refused = run_there("layout", "give-up", "node-b", "--yes")
        assert "node-b is alive: drain it" in refused.output
        second.close()
        asked = run_there("layout", "give-up", "node-b", input="n\n")
        assert asked.exit_code == 1
        assert "100 % of all tags may lack their last changes" in asked.output
        assert "\nnode-b\t" in run_there("layout", "show").stdout
        assert run_there("layout", "give-up", "node-b", input="y\n").exit_code == 0
        shown = run_there("layout", "show")
        assert "\nnode-b\t" not in shown.stdout
        assert "Given up: node-b" in shown.stderr


@pytest.mark.quick
def test_a_key_is_looked_up(run_there):
    output = run_there("dht", "find", "tag://words").output
    assert output.startswith("key 0c555fd7ca0fbc681f87c6f1da661c23c885902f, partition 197, epoch ")
    home = output.splitlines()[1].removeprefix("replicas: ")
    assert ["node-a", "node-b"] == sorted(home.split(", "))
    assert "reported by node-b; nearest nodes that responded: node-b" in output


@pytest.mark.quick
def test_df_shows_the_space_of_nodes_and_pending_repairs(run_there, tell, tmp_path):
    push(run_there, "df:data", b"data", tmp_path)
    first, second = (line.split("\t") for line in run_there("ddfs", "df").stdout.splitlines())
    assert ["node-a", "node-b"] == [first[0], second[0]]
    assert first[1].startswith("up")
    assert first[4] == second[4] != "0"
    busy = RepairView(blobs_left=3, bytes_left=3 << 20, bytes_per_s=1e6, left_s=62.0)
    full = NodeStorage(
        id="1",
        name="node-a",
        space="low",
        free_bytes=10**9,
        total_bytes=10**12,
        blobs=9,
        bytes=90,
        repair=busy,
    )
    silent = NodeStorage(id="2", name="node-b", answers=False)
    tell("GET /api/v1/storage", StorageView(nodes=(full, silent)))
    line, other = run_there("ddfs", "df").stdout.splitlines()
    assert line.split("\t")[:6] == ["node-a", "up, low", "1.0 TB", "1.0 GB", "9", "90 B"]
    assert line.endswith("\t3.1 MB to send, 1 min 2 s")
    assert other.split("\t")[:2] == ["node-b", "up, silent"]
    nodes = json.loads(run_there("ddfs", "df", "--json").output)["nodes"]
    assert nodes[0]["repair"]["blobs_left"] == 3


@pytest.mark.quick
def test_scrub_shows_its_findings_and_can_be_started(run_there, tell):
    begun = time.time()
    assert run_there("ddfs", "scrub", "--now").exit_code == 0
    passes: list[Any] = []
    while not all(passed and passed["began_at"] > begun - 1 for passed in passes or [None]):
        nodes = json.loads(run_there("ddfs", "scrub", "--json").output)["nodes"]
        passes = [node["running"] or node["last"] for node in nodes]
    last = PassView(began_at=9.0, finished_at=1e9, blobs=7, bytes=7000, rotten=2)
    found = NodeScrub(id="1", name="node-a", last=last, aside=1)
    silent = NodeScrub(id="2", name="node-b", answers=False)
    tell("GET /api/v1/scrub", ScrubView(nodes=(found, silent)))
    line, other = run_there("ddfs", "scrub").stdout.splitlines()
    told = ["node-a", "2001-09-09 01:46:40", "7 blobs, 7.0 kB, 2 corrupt", "", "1"]
    assert line.split("\t") == told
    assert other.split("\t") == ["node-b", "never", "", "silent", ""]


@pytest.mark.quick
def test_du_shows_the_size_of_tags(run_there, tell, tmp_path):
    push(run_there, "du:1", bytes(3000), tmp_path)
    push(run_there, "du:2", bytes(2000), tmp_path)
    assert run_there("ddfs", "du", "du:").stdout == "5.0 kB\t2\t2\tdu:*\n"
    owned = json.loads(run_there("ddfs", "du", "--owner", "nobody", "--json").stdout)
    assert (owned["owner"], owned["tags"]) == ("nobody", 0)
    tell(
        "GET /api/v1/usage", UsageView(prefix="", owner="", tags=2, blobs=5, bytes=5000, unknown=1)
    )
    assert "1 blob not found" in run_there("ddfs", "du").stderr


@pytest.mark.quick
def test_quotas_are_set_shown_and_removed(run_there, tmp_path):
    push(run_there, "quota:1", bytes(500), tmp_path)
    assert run_there("ddfs", "quota", "set", "prefix", "quota:").exit_code == 2
    done = run_there("ddfs", "quota", "set", "owner", "ann", "--tags", "5")
    assert "within a few seconds" in done.output
    limit = ("prefix", "quota:", "--bytes", "1000")
    assert run_there("ddfs", "quota", "set", *limit).exit_code == 0
    assert run_there("ddfs", "quota", "show").stdout.splitlines() == [
        "owner\tann\t0 B\t\t0\t5",
        "prefix\tquota:\t500 B\t1.0 kB\t1\t",
    ]
    assert "removed" in run_there("ddfs", "quota", "remove", "owner", "ann").output
    (left,) = json.loads(run_there("ddfs", "quota", "show", "--json").output)
    assert (left["name"], left["bytes"]) == ("quota:", 1000)
    large = tmp_path / "large"
    large.write_bytes(bytes(501))
    refused = run_there("ddfs", "push", "quota:2", str(large))
    assert refused.exit_code != 0
    assert "quota of prefix 'quota:' exceeded" in refused.output


@pytest.mark.quick
def test_the_bytes_of_a_quota_may_have_a_unit(run_there):
    command = ("ddfs", "quota", "set", "owner", "ben", "--json", "--bytes")
    assert json.loads(run_there(*command, "2G").output)["bytes"] == 2 << 30
    for wrong in ("1X", "-1", ""):
        refused = run_there(*command, wrong)
        assert refused.exit_code == 2, wrong
        assert "--bytes" in refused.output
