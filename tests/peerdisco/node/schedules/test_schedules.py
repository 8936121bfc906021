"""Schedules run real programs on two nodes."""

import threading
from datetime import UTC, datetime

import pytest

import peerdisco
from peerdisco.client.errors import BadInput, BadJob, NotFound, PeerdiscoError, Refused
from peerdisco.node.schedules import core
from peerdisco_common.urls import SCHEDULE_TAG, blob_id
from tests.peerdisco.end_to_end.conftest import wait_until
from tests.peerdisco.node.schedules.conftest import RARELY, ROUND_S, fetch


def expect_runs(cluster, count):
    """Wait for this many successful runs, and check that no further run follows."""

    def states():
        return [run.state for run in cluster.schedules.show("load").runs]

    wait_until(lambda: states().count("done") >= count, f"{count} runs")
    threading.Event().wait(3 * ROUND_S)
    assert states() == ["done"] * count


@pytest.mark.quick
def test_mistakes_are_refused_when_a_schedule_is_added(cluster, add):
    peerdisco.DDFS(cluster).tag("locked", [["raw://a"]], token="key")
    for options, message in [
        ({"cron": "nightly"}, "five fields"),
        ({"cron": None}, "--cron"),
        ({"timezone": "Berlin"}, "unknown time zone"),
        ({"when": "s3://bucket"}, "invalid tag name"),
        ({"when": "locked"}, "read token"),
        ({"secrets": ["ABSENT"]}, "no secret"),
        ({"since": datetime(2999, 1, 1, tzinfo=UTC)}, "future"),
    ]:
        with pytest.raises(Refused, match=message):
            add(**options)
    with pytest.raises(BadJob, match="absent"):
        cluster.schedules.add("load", "absent.py", cron=RARELY)
    with pytest.raises(BadInput, match="schedule name"):
        cluster.schedules.show("a/b")
    with pytest.raises(NotFound, match="no schedule"):
        cluster.schedules.pause("load")
    add()
    with pytest.raises(Refused, match="--replace"):
        add()


def test_a_failure_is_reported_and_the_repaired_program_covers_its_interval(cluster, add, nodes):
    since = datetime(2020, 1, 1, tzinfo=UTC)
    add("sys.exit('<b>oops')", timezone="Asia/Tokyo", since=since, keep_runs=1)
    with pytest.raises(PeerdiscoError, match="oops"):
        cluster.schedules.trigger("load", wait=True)
    wait_until(lambda: "Failed schedules: load" in str(cluster.status().facts.notices), "a notice")
    assert "peerdisco_schedules_failed 1" in fetch(nodes[0], "/metrics")
    assert "&lt;b&gt;oops" in fetch(nodes[0], "/schedules/load")

    (failed,) = add("print(peerdisco.run_interval()[0])", cron=None, replace=True).runs
    (run,) = cluster.schedules.trigger("load", wait=True).runs
    printed = b"".join(data for _, data in peerdisco.Run(run.name, cluster).printed())
    assert printed == b"2020-01-01 09:00:00+09:00\n"
    wait_until(lambda: not cluster.status().facts.failed_schedules, "the notice's end")
    wait_until(lambda: not cluster.jobs(prefix=failed.name).jobs, "the old run's purge")


def test_only_changes_of_the_contents_by_others_start_runs(cluster, add, tmp_path):
    ddfs, gate = peerdisco.DDFS(cluster), tmp_path / "gate"
    ddfs.tag("orders", [["raw://first"]])
    source = "peerdisco.DDFS().tag('orders', [['raw://own']])\n"
    add(f"{source}while not os.path.exists(sys.argv[1]): time.sleep(0.02)", gate, when="orders")
    ddfs.setattr("orders", "note", "no change")
    ddfs.tag("orders", [])
    ddfs.put("orders", [["raw://first"]])
    expect_runs(cluster, 0)
    ddfs.tag("orders", [["raw://second"]])
    wait_until(lambda: ("raw://own",) in cluster.tag("orders").urls, "the run's own change")
    ddfs.tag("orders", [["raw://during"]])
    gate.touch()
    expect_runs(cluster, 2)


@pytest.mark.ci
def test_a_blocked_run_starts_with_the_replaced_program(cluster, add):
    cluster.secrets.set("KEY", "value")
    add(secrets=["KEY"])
    cluster.secrets.remove("KEY")
    cluster.schedules.trigger("load")
    wait_until(lambda: cluster.status().facts.overdue_schedules, "the alert")
    assert "no secret named KEY" in cluster.schedules.show("load").problem
    with pytest.warns(UserWarning, match="--secrets KEY"):
        add(replace=True)
    expect_runs(cluster, 1)


def test_revoking_a_token_pauses_its_schedules(cluster, add):
    add(by=peerdisco.connect(cluster.tokens.create(name="ana").client))
    assert "now paused: load" in cluster.tokens.revoke("ana").notices[-1]
    assert "revoked" in cluster.schedules.show("load").paused
    cluster.schedules.resume("load")
    assert cluster.schedules.trigger("load", wait=True).state == "waiting"


def test_a_read_only_token_sees_schedules_but_not_their_code(cluster, add):
    tag = add().program_tag
    viewer = peerdisco.connect(cluster.tokens.create(read_only=True).client)
    assert viewer.schedules.list() == cluster.schedules.list()
    pack = blob_id(cluster.tag(tag).urls[0][0])
    for path in (f"tags/{tag}", f"tags/{tag}/download", f"blobs/{pack}"):
        with pytest.raises(Refused, match="read-only"):
            viewer.session.command("GET", f"/api/v1/{path}")


@pytest.mark.quick
def test_a_backup_restores_a_schedule_paused_and_at_its_place(cluster, add, tmp_path):
    saved = add(since=datetime(2020, 1, 1, tzinfo=UTC))
    backups = peerdisco.Backups(tmp_path / "backups")
    backups.create(peer=cluster)
    add(cron="@yearly", replace=True)
    with pytest.raises(peerdisco.Incomplete, match="another schedule named load"):
        backups.restore(peer=cluster)
    with pytest.warns(UserWarning, match="not restored with a prefix"):
        backups.restore(f"{SCHEDULE_TAG}*", peer=cluster, prefix="copy:")
    cluster.schedules.remove("load")
    with pytest.warns(UserWarning, match="schedule resume load"):
        backups.restore(peer=cluster)
    restored = cluster.schedules.show("load")
    assert (restored.state, restored.cron, restored.since) == ("paused", RARELY, saved.since)
    again = backups.restore(peer=cluster)
    assert again.unchanged == again.tags


@pytest.mark.filterwarnings("ignore:the tag .* does not exist yet")
def test_a_change_by_a_task_of_the_run_starts_no_further_run(cluster, add):
    append = "lambda url: peerdisco.DDFS().tag('orders', [url]).version"
    add(f"list(peerdisco.map({append}, ['raw://task']))", when="orders")
    peerdisco.DDFS(cluster).tag("orders", ["raw://first"])
    expect_runs(cluster, 1)
    assert cluster.tag("orders").entries == 2


@pytest.mark.filterwarnings("ignore:the tag .* does not exist yet")
def test_two_schedules_that_trigger_each_other_are_stopped(cluster, add, tmp_path, monkeypatch):
    monkeypatch.setattr(core, "CHAIN_MAX", 1)
    add("peerdisco.DDFS().tag(sys.argv[1], ['raw://more'])", "pong", when="ping")
    cluster.schedules.add("back", tmp_path / "program.py", ["ping"], when="pong")
    peerdisco.DDFS(cluster).tag("ping", ["raw://first"])
    wait_until(lambda: "Remove the cycle" in cluster.schedules.show("load").problem, "the refusal")
    expect_runs(cluster, 1)
    cluster.schedules.remove("back")
    cluster.schedules.trigger("load")
    expect_runs(cluster, 2)


def test_a_run_fails_with_a_job_that_its_program_has_not_waited_for(cluster, add):
    add("peerdisco.Job().run(input=['raw://a'], map=lambda *_: time.sleep(0.5) or 1 / 0)")
    with pytest.raises(PeerdiscoError, match="division by zero"):
        cluster.schedules.trigger("load", wait=True)
