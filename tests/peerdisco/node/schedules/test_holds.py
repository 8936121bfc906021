"""A run that fails after an append holds its schedule, until a person decides."""

import re
from datetime import UTC, datetime

import pytest

import peerdisco
from peerdisco.client.errors import BadInput, PeerdiscoError, Refused
from peerdisco.node.schedules import scheduler
from tests.peerdisco.end_to_end.conftest import wait_until
from tests.peerdisco.node.schedules.conftest import fetch

pytest.importorskip("duckdb")

LOAD = """
start, end = peerdisco.run_interval()
rows = peerdisco.from_items([{"id": 1}, {"id": 2}], tasks=1)
"""
MAIL = """
if not os.path.exists(sys.argv[1]):
    sys.exit("the mail server is down")
"""
SINCE = datetime.fromisoformat("2024-01-01")
RAW = "peerdisco.run_interval()\npeerdisco.DDFS().tag('log', [['raw://a'], ['raw://b']])\n"


@pytest.fixture(autouse=True)
def no_tables(cluster):
    for tag in ("sales", "log"):
        cluster.delete_tag(tag, now=True)


@pytest.fixture
def mail(tmp_path):
    """The program fails at its end until this file exists."""
    return tmp_path / "mail"


def fail(cluster):
    with pytest.raises(PeerdiscoError, match="did not succeed"):
        cluster.schedules.trigger("load", wait=True)
    return cluster.schedules.show("load")


def wait_for_success(cluster):
    wait_until(lambda: cluster.schedules.show("load").runs[0].state == "done", "a successful run")
    return cluster.schedules.show("load")


def write(cluster, *numbers, **options):
    rows = peerdisco.from_items([{"id": number} for number in numbers], tasks=1, peer=cluster)
    rows.write("tag://sales", **{"mode": "append", **options})


def read(cluster):
    return sorted(row["id"] for row in peerdisco.read("tag://sales", peer=cluster).take(100))


def entries(cluster):
    return [urls[0].removeprefix("raw://") for urls in cluster.tag("log").urls]


def test_undo_keeps_later_changes_and_repeats_the_interval(cluster, add, mail, nodes):
    write(cluster, 0)
    add(f"{LOAD}rows.write('tag://sales', mode='append'){MAIL}", mail, since=SINCE)
    held = fail(cluster)
    assert (held.state, held.next_time, held.held_run.tables) == ("held", 0, ("tag://sales",))

    with pytest.raises(Refused, match=r"held.*tag://sales"):
        cluster.schedules.trigger("load")
    wait_until(lambda: "Held schedules: load" in str(cluster.status().facts.notices), "a notice")
    assert "Undo and repeat" in fetch(nodes[0], "/schedules/load")

    write(cluster, 7)
    write(cluster, 0, mode="upsert", key="id")
    cluster.purge(held.runs[0].name)
    cluster.schedules.pause("load")
    assert cluster.schedules.resolve("load", "undo").state == "paused"
    assert read(cluster) == [0, 7]
    mail.touch()
    cluster.schedules.resume("load")
    assert wait_for_success(cluster).since == held.runs[0].time
    assert read(cluster) == [0, 1, 2, 7]
    with pytest.raises(Refused, match="--yes"):
        cluster.schedules.backfill(
            "load", *map(datetime.fromisoformat, ("2020-01-01", "2020-01-02"))
        )


def test_undo_changes_nothing_if_one_table_was_rewritten(cluster, add, mail):
    add(f"{RAW}{LOAD}rows.write('tag://sales', mode='append'){MAIL}", mail)
    held = fail(cluster)
    write(cluster, 2, mode="upsert", key="id")
    with pytest.raises(Refused, match=r"rewritten.*sales.*Nothing was changed"):
        cluster.schedules.resolve("load", "undo")
    assert (entries(cluster), read(cluster)) == (["a", "b"], [1, 2])
    accepted = cluster.schedules.resolve("load", "accept")
    assert (accepted.state, accepted.since) == ("waiting", held.runs[0].time)
    with pytest.raises(Refused, match="not held"):
        cluster.schedules.resolve("load", "undo")


def test_an_append_that_only_looks_up_a_value_in_its_target_holds_the_schedule(cluster, add, mail):
    write(cluster, 5)
    numbered = "select id + (select max(id) from sales) as id from new"
    query = f"peerdisco.query('{numbered}', new=rows, sales=peerdisco.read('tag://sales'))"
    add(f"{LOAD}{query}.write('tag://sales', mode='append'){MAIL}", mail, since=SINCE)
    assert fail(cluster).held


def test_a_union_with_the_target_counts_as_an_append(cluster, add, mail):
    write(cluster, 0)
    union = "peerdisco.read('tag://sales').union(rows).write('tag://sales', mode='replace')"
    add(LOAD + union + MAIL, mail, paused=True)
    assert fail(cluster).held
    cluster.schedules.resolve("load", "undo")
    assert read(cluster) == [0]
    fail(cluster)
    write(cluster, 7)
    with pytest.raises(Refused, match="has rewritten the tag sales"):
        cluster.schedules.resolve("load", "undo")


@pytest.mark.ci
def test_an_append_to_a_folder_holds_the_schedule_and_cannot_be_undone(
    cluster, add, mail, tmp_path
):
    add(f"{LOAD}rows.write('file://{tmp_path}/sales/', mode='append'){MAIL}", mail)
    assert f"{tmp_path}/sales"[:80] in fail(cluster).held
    with pytest.raises(Refused, match="in a folder"):
        cluster.schedules.resolve("load", "undo")
    assert not add(replace=True, since=datetime(2020, 1, 1, tzinfo=UTC)).held


@pytest.mark.quick
def test_undo_removes_only_the_entries_that_the_program_itself_has_appended(cluster, add, mail):
    ddfs = peerdisco.DDFS(cluster)
    ddfs.tag("log", [["raw://a"]])
    add(RAW + RAW + MAIL, mail)
    fail(cluster)
    ddfs.tag("log", [["raw://b"], ["raw://c"]])
    cluster.schedules.pause("load")
    cluster.schedules.resolve("load", "undo")
    assert sorted(entries(cluster)) == ["a", "b", "c"]


def test_undo_deletes_a_tag_that_the_run_has_created(cluster, add, mail):
    add(f"{RAW}{LOAD}rows.write('tag://sales', mode='append'){MAIL}", mail)
    cluster.schedules.pause("load")
    for _ in range(2):
        fail(cluster)
        cluster.schedules.resolve("load", "undo")
        assert not any(map(peerdisco.DDFS(cluster).exists, ("log", "sales")))


def test_undo_is_refused_without_the_earlier_versions(cluster, add, mail):
    peerdisco.DDFS(cluster).tag("log", [["raw://first"]])
    add(RAW + MAIL, mail)
    fail(cluster)
    peerdisco.DDFS(cluster).drop_versions("log")
    with pytest.raises(Refused, match="no longer keeps its versions"):
        cluster.schedules.resolve("load", "undo")
    mail.touch()
    cluster.schedules.resolve("load", "repeat")
    wait_for_success(cluster)
    assert entries(cluster) == ["a", "b", "a", "b", "first"]


@pytest.mark.ci
def test_appends_that_cannot_duplicate_rows_do_not_hold_the_schedule(cluster, add, mail):
    write(cluster, 1)
    program = """
new = rows.join(peerdisco.read("tag://sales"), "id", how="anti")
new.persist().write("tag://sales", mode="append")
new.write("tag://sales", mode="append")
try:
    peerdisco.connect().append("sales", [["raw://refused"]], if_version=0)
except peerdisco.Refused:
    pass
rows.map(lambda row: 1 / 0, schema={"id": int}).write("tag://sales", mode="append")
"""
    add(LOAD + program, repeat_failed=1, repeat_delay=0, since=SINCE)
    failed = fail(cluster)
    assert "division by zero" in failed.error
    assert (failed.state, len(failed.runs), read(cluster)) == ("failed", 1, [1, 2])
    assert (
        failed.next_time > failed.runs[0].time + 86400
    )  # A run that has appended is not repeated.


def test_using_the_interval_in_a_child_process_also_holds_the_schedule(cluster, add, mail):
    child = "[sys.executable, '-c', 'import peerdisco; peerdisco.run_interval()']"
    program = f"import subprocess\nsubprocess.run({child}, check=True)\n"
    add(f"{program}peerdisco.DDFS().tag('log', [['raw://a']]){MAIL}", mail)
    assert fail(cluster).held


@pytest.mark.ci
def test_run_interval_raises_inside_a_task(cluster, add):
    add("list(peerdisco.map(lambda _: peerdisco.run_interval().start, [1]))")
    assert "Call it in the program" in fail(cluster).error


def test_hold_false_prevents_a_hold_and_survives_a_replacement(cluster, add, mail):
    add(RAW + MAIL, mail, hold=False)
    add(RAW + MAIL, mail, replace=True)
    assert fail(cluster).state == "failed"


@pytest.mark.ci
def test_a_backup_restores_the_hold(cluster, add, mail, tmp_path):
    add(RAW + MAIL, mail, keep_runs=50)
    held = fail(cluster)
    backups = peerdisco.Backups(tmp_path / "backups")
    backups.create(peer=cluster)
    cluster.schedules.remove("load")
    with pytest.warns(UserWarning, match="paused"):
        backups.restore(peer=cluster)
    restored = cluster.schedules.show("load")
    assert (restored.state, restored.keep_runs) == ("held", 50)
    with pytest.raises(Refused, match="after a restore"):
        cluster.schedules.resolve("load", "undo")
    assert cluster.schedules.resolve("load", "accept").since == held.runs[0].time


@pytest.mark.ci
def test_a_backup_during_an_appending_run_restores_a_hold(cluster, add, mail, tmp_path):
    add(f"{RAW}while not os.path.exists(sys.argv[1]): time.sleep(0.02)", mail)
    cluster.schedules.trigger("load")
    wait_until(lambda: peerdisco.DDFS(cluster).exists("log"), "the append")
    backups = peerdisco.Backups(tmp_path / "backups")
    backups.create(peer=cluster)
    mail.touch()
    wait_for_success(cluster)
    cluster.schedules.remove("load")
    with pytest.warns(UserWarning, match="paused"):
        backups.restore(peer=cluster)
    assert "restored backup may contain rows" in cluster.schedules.show("load").held


@pytest.mark.ci
@pytest.mark.parametrize(("source", "state"), [(RAW, "waiting"), (RAW + "sys.exit(1)", "held")])
def test_a_purge_records_the_outcome_first(cluster, add, monkeypatch, source, state):
    follow = scheduler.Scheduler._follow_run

    async def only_submit(self, name, schedule, now):
        is_running = schedule.runs[0].state == "running"
        return schedule if is_running else await follow(self, name, schedule, now)

    monkeypatch.setattr(scheduler.Scheduler, "_follow_run", only_submit)
    add(source)
    cluster.schedules.trigger("load")
    wait_until(
        lambda: [run.state for run in cluster.schedules.show("load").runs] == ["running"], "a run"
    )
    name = cluster.schedules.show("load").runs[0].name
    wait_until(lambda: cluster.job(name).state.is_final, "the run's end")
    cluster.purge(name)
    assert cluster.schedules.show("load").state == state


def test_a_failed_run_is_repeated_with_the_same_interval(cluster, add, mail):
    add(
        "if not os.path.exists(sys.argv[1]): sys.exit(open(sys.argv[1], 'w').close() or 1)",
        mail,
        repeat_failed=2,
        repeat_delay=0.1,
    )
    fail(cluster)
    second, first = wait_for_success(cluster).runs
    assert (first.state, first.time, first.version) == ("failed", second.time, 1)
    assert first.duration > 0


def test_a_backfill_does_not_move_the_schedule_position(cluster, add):
    since = datetime(2024, 1, 1, tzinfo=UTC)
    add("print(*peerdisco.run_interval())", since=since, timezone="Asia/Tokyo")
    first, last = datetime.fromisoformat("2020-01-01"), datetime(2020, 2, 1, tzinfo=UTC)
    with pytest.raises(Refused, match="before its end"):
        cluster.schedules.backfill("load", last, first)
    with pytest.raises(Refused, match="future"):
        cluster.schedules.backfill("load", first, datetime(2999, 1, 1, tzinfo=UTC))
    with pytest.raises(BadInput, match="1970"):
        add(replace=True, since=datetime(1900, 1, 1, tzinfo=UTC))
    view = cluster.schedules.backfill("load", first, last, wait=True)
    printed = b"".join(data for _, data in peerdisco.Run(view.runs[0].name, cluster).printed())
    assert printed == b"2020-01-01 00:00:00+09:00 2020-02-01 09:00:00+09:00\n"
    assert (view.since, view.runs[0].is_backfill) == (since.timestamp(), True)


@pytest.mark.quick
def test_a_replacement_warns_of_dropped_options_and_can_be_rolled_back(cluster, add, tmp_path):
    (settings := tmp_path / "my settings.ini").touch()
    add("print('old')", timeout=60, memory="1G", env={"REGION": "north"}, files=[settings])
    with pytest.raises(Refused, match="no previous program"):
        cluster.schedules.rollback("load")
    dropped = "--file '.*/my settings.ini' --memory 1G --timeout 60 --env REGION"
    with pytest.warns(UserWarning, match=dropped):
        assert add("print('new')", env={"SHOP": "7"}, replace=True).version == 2
    restored = cluster.schedules.rollback("load")
    assert (restored.version, restored.previous_version) == (1, 2)
    assert cluster.schedules.show("load").options["env"] == "REGION"
    (run,) = cluster.schedules.trigger("load", wait=True).runs
    assert b"".join(data for _, data in peerdisco.Run(run.name, cluster).printed()) == b"old\n"


def test_the_start_can_be_corrected_only_until_a_run_has_covered_it(cluster, add):
    options = {"since": datetime.fromisoformat("2024-01-01"), "timezone": "Asia/Tokyo"}
    add(since=datetime.fromisoformat("2025-01-01"))
    first = add(replace=True, **options).since
    assert first == datetime.fromisoformat("2024-01-01T00:00+09:00").timestamp()
    position = cluster.schedules.trigger("load", wait=True).since
    with pytest.raises(PeerdiscoError, match="would load those rows twice"):
        add(replace=True, **options)
    assert cluster.schedules.show("load").since == position


@pytest.mark.ci
def test_the_error_of_a_differing_restart_names_the_value(cluster, add, mail):
    restart = "if not os.path.exists(sys.argv[1]): open(sys.argv[1], 'w'); os.kill(os.getpid(), 9)"
    add(
        f"peerdisco.DDFS().tag('log', [[f'raw://{{os.path.exists(sys.argv[1])}}']])\n{restart}",
        mail,
    )
    assert re.search("differs.*raw://False.*raw://True", fail(cluster).error)


def test_the_kept_runs_of_all_schedules_are_limited(cluster, add, tmp_path):
    add(keep_runs=1000)
    program = tmp_path / "program.py"
    for name in "abc":
        cluster.schedules.add(name, program, cron="0 0 29 2 *", keep_runs=1000)
    with pytest.raises(Refused, match="4,000 runs"):
        cluster.schedules.add("d", program, cron="0 0 29 2 *")


@pytest.mark.ci
def test_a_run_that_leaves_too_many_files_fails_without_repeating_its_interval(cluster, add):
    add(f"{RAW}print(*peerdisco.run_interval())\nopen('huge', 'w').truncate(1 << 40)")
    first = fail(cluster)
    assert (first.state, first.held_run, first.runs[0].is_accepted) == ("failed", None, True)
    assert "these are lost: huge" in first.runs[0].error
    second = fail(cluster)
    assert second.runs[0].since == first.runs[0].time
