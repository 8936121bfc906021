"""Repeating an interval neither counts its rows twice nor erases an earlier load."""

import re
import shlex
from datetime import UTC, date, datetime, timedelta

import pytest
from click.testing import CliRunner

import peerdisco
from peerdisco.cli.schedule import schedule as schedule_commands
from peerdisco.client.errors import BadInput, PeerdiscoError, Refused
from tests.peerdisco.end_to_end.conftest import wait_until
from tests.peerdisco.node.schedules.conftest import fetch

pytest.importorskip("duckdb")

START = """
from peerdisco import from_items, read
night = peerdisco.run_interval().contains("created")
folder = sys.argv[1]
sale = from_items([{"id": 1, "amount": 30}], tasks=1)
"""
MAIL = """
if not os.path.exists(f"{folder}/mail"):
    sys.exit("the mail server is down")
"""
REWRITES = {
    "query": """
totals = read("tag://totals").union(sale).group_by("id").agg(amount="sum(amount)")
totals.write("tag://totals", mode="replace")
""",
    "python": """
total = read("totals").take(1)[0]["amount"] + 30
from_items([{"id": 1, "amount": total}]).write("tag://totals", mode="upsert", key="id")
""",
    "swap": """
read("tag://totals").with_columns(amount="amount + 30").write("tag://next", mode="replace")
peerdisco.DDFS().put("totals", peerdisco.DDFS().blobs("next"))
""",
}
EXPORT = 'read(f"file://{folder}/export.csv").filter(night)'
LOAD = f'{START}{EXPORT}.write("tag://orders", replace_where=night){MAIL}'


def fail(cluster):
    with pytest.raises(PeerdiscoError, match="did not succeed"):
        cluster.schedules.trigger("load", wait=True)
    return cluster.schedules.show("load")


def wait_for_success(cluster):
    wait_until(lambda: cluster.schedules.show("load").runs[0].state == "done", "a successful run")


def column(cluster, table, name):
    return sorted(peerdisco.read(f"tag://{table}", peer=cluster).collect()[name])


def export(folder, *ids, created=None):
    created = created or datetime.now(UTC)
    rows = "".join(f"{number},{created}\n" for number in ids)
    (folder / "export.csv").write_text(f"id,created\n{rows}")


@pytest.fixture
def command(nodes):
    def run(line):
        variables = {"PEERDISCO": nodes[0].address}
        result = CliRunner().invoke(schedule_commands, shlex.split(line), env=variables)
        assert result.exit_code == 0, (result.output, result.exception)
        return result.output

    return run


@pytest.mark.ci("query")
@pytest.mark.parametrize("kind", REWRITES)
def test_a_running_total_holds_its_schedule_and_can_be_undone(cluster, add, tmp_path, kind):
    peerdisco.from_items([{"id": 1, "amount": 100}], peer=cluster).write("tag://totals")
    add(START + REWRITES[kind] + MAIL, tmp_path, repeat_failed=3, repeat_delay=0)
    assert fail(cluster).held.endswith("may have rewritten tag://totals")
    (tmp_path / "mail").touch()
    cluster.schedules.resolve("load", "undo")
    wait_for_success(cluster)
    assert column(cluster, "totals", "amount") == [130]


def test_reads_of_missing_tables_of_folders_and_by_jobs_count_too(cluster, add, tmp_path):
    program = """
if not peerdisco.DDFS().exists("first"):
    sale.write("tag://first")
for target in (f"file://{folder}/parts/", f"{folder}/one.csv", "scratch.csv"):
    sale.write(target)
    read(target).with_columns(amount="amount + 1").write(target, mode="replace")
for source, target in [("raw://a", "tag://lines"), ("tag://lines", "tag://lines")]:
    job = peerdisco.Job().run(
        input=[source], map=lambda line, _: [("a", 1)], output=target, output_format="text",
        mode="replace",
    )
    job.wait()
"""
    add(START + program + MAIL, tmp_path)
    view = fail(cluster)
    assert "mail server" in view.error
    expected = ["tag://first", f"file://{tmp_path}/parts/", f"{tmp_path}/one.csv", "tag://lines"]
    assert [table[:100] for table in expected] == list(view.held_run.tables)


def test_writes_that_are_safe_to_repeat_cause_no_hold(cluster, add, tmp_path):
    program = f"""
for _ in range(2):
    sale.write("tag://totals", mode="upsert", key="id")
read("tag://totals").sort("id").write("tag://totals", mode="replace")
read("tag://totals").union(sale).distinct().write("tag://totals", mode="replace")
peerdisco.DDFS().exists("orders")
{EXPORT}.write("tag://orders", replace_where=night)
peerdisco.Job().run(
    input=["raw://a"], map=lambda line, _: [(line, 1)], output="tag://lines", output_format="text"
).wait()
"""
    export(tmp_path, 1)
    add(START + program + MAIL, tmp_path)
    view = fail(cluster)
    assert (view.state, "mail server" in view.error) == ("failed", True)


def test_a_rewrite_causes_no_hold_without_an_interval_or_with_no_hold(cluster, add, tmp_path):
    program = "peerdisco.DDFS().exists('log')\npeerdisco.DDFS().put('log', [['raw://a']])\n1 / 0"
    add(program)
    view = fail(cluster)
    assert (view.state, view.may_append) == ("failed", False)
    add(f"peerdisco.run_interval()\n{program}", replace=True, hold=False)
    view = fail(cluster)
    assert (view.state, view.may_append) == ("failed", True)


@pytest.fixture
def refused(cluster, add, tmp_path):
    """A night has failed after its write, and the larger export of the next night was refused."""
    add(LOAD, tmp_path, since=datetime.now(UTC) - timedelta(hours=1), hold=False)
    fail(cluster)  # There is no export yet, so this night writes nothing.
    export(tmp_path, 1, 2)
    assert fail(cluster).state == "failed"
    (tmp_path / "mail").touch()
    export(tmp_path, 3, 4, 5)
    return fail(cluster)


@pytest.mark.ci
def test_the_printed_commands_keep_both_nights(cluster, refused, command, nodes):
    assert refused.held.endswith("would have removed rows of an earlier load from tag://orders")
    assert re.search(r"has 2 rows.* only 0 .*--allow-shrink.*allow_shrink=True", refused.error)
    assert column(cluster, "orders", "id") == [1, 2]
    assert "Allow fewer rows" in fetch(nodes[0], "/schedules/load")
    with pytest.raises(Refused, match="nothing to undo"):
        cluster.schedules.resolve("load", "undo")
    accept, backfill = re.findall(r"schedule (.*--accept|backfill .*)", command("show load"))
    command(accept)
    assert "removed 0 rows and added 3 rows in tag://orders" in command(backfill)
    assert column(cluster, "orders", "id") == [1, 2, 3, 4, 5]


def test_a_person_can_allow_one_run_to_remove_rows(cluster, refused, command, tmp_path):
    command("resolve load --repeat --allow-shrink")
    wait_for_success(cluster)
    assert column(cluster, "orders", "id") == [3, 4, 5]
    run = peerdisco.Run(cluster.schedules.show("load").runs[0].name, cluster)
    assert b"removed 2 rows and added 3 rows" in b"".join(data for _, data in run.printed())
    early = peerdisco.from_items([{"id": 6, "created": datetime.now(UTC)}], peer=cluster)
    early.write("tag://orders", mode="append")
    assert fail(cluster).held


def test_a_backfill_from_a_forgetful_source_fails_without_a_hold(cluster, add, command, tmp_path):
    since, created, until = (datetime(2020, 1, day, tzinfo=UTC) for day in (1, 2, 3))
    (tmp_path / "mail").touch()
    export(tmp_path, 1, 2, 3, created=created)
    add(LOAD, tmp_path)
    cluster.schedules.trigger("load", wait=True)
    export(tmp_path, 3, created=created)
    with pytest.raises(PeerdiscoError, match=r"has 3 rows.* only 1 "):
        cluster.schedules.backfill("load", since, until, wait=True)
    assert cluster.schedules.show("load").state == "waiting"
    printed = command("backfill load --since 2020-01-01 --until 2020-01-03 --allow-shrink --wait")
    assert "removed 3 rows and added 1 row in" in printed
    assert column(cluster, "orders", "id") == [3]


OTHER_LOADS = """
import datetime as dt
start, end = peerdisco.run_interval()
BY_DAY = {"mode": "replace_partitions", "partition_by": "day"}
def rows(*days):
    created = [dt.datetime(2020, 1, day, 12) for day in days]
    return from_items([{"created": time, "day": time.date()} for time in created], tasks=1)
def load(new):
    if sys.argv[2] == "dates":
        first, last = new.agg(first="min(day)", last="max(day)").take(1)[0].values()
        new.write(target, replace_where=f"day between '{first}' and '{last}'")
    else:
        (new if sys.argv[2] == "folder" else new.filter(night)).write(target, **BY_DAY)
target = f"file://{folder}/days/" if sys.argv[2] == "folder" else "tag://days"
load(rows(2, 2))
load(rows(2, 3))
load(rows(1))
"""


@pytest.mark.ci("partitions")
@pytest.mark.parametrize("kind", ["dates", "partitions", "folder"])
def test_a_load_may_remove_only_the_rows_of_its_own_run(cluster, add, tmp_path, kind):
    target = f"file://{tmp_path}/days/" if kind == "folder" else "tag://days"
    earlier = {"created": datetime.fromisoformat("2020-01-01 09:00"), "day": date(2020, 1, 1)}
    peerdisco.from_items([earlier], peer=cluster).write(target, partition_by="day")
    add(START + OTHER_LOADS, tmp_path, kind, since=datetime(2020, 1, 1, 2, tzinfo=UTC))
    view = fail(cluster)
    assert re.search(r"would remove 1 row of .*allow_shrink=True.*replace_where \(at ", view.error)
    assert view.held
    printed = peerdisco.Run(view.runs[0].name, cluster).printed()
    assert b"removed 2 rows and added 2 rows" in b"".join(data for _, data in printed)
    assert peerdisco.read(target, peer=cluster).count() == 3


SNAPSHOT = """
folder, kind = sys.argv[1:]
day = (peerdisco.run_time() if kind == "no interval" else peerdisco.run_interval().end).date()
tickets = peerdisco.read(f"file://{folder}/export.csv", schema={"id": int}).select("id")
today = tickets.with_columns(day=peerdisco.sql("$day::date", day=day))
options = {"mode": "replace_partitions", "partition_by": "day", "allow_shrink": kind == "allowed"}
today.write("tag://open", **({"replace_where": f"day = '{day}'"} if kind == "where" else options))
"""


def rebuild_snapshot(cluster, add, folder, kind, program=SNAPSHOT):
    export(folder, 1, 2, 3)
    add(program, folder, kind, since=datetime.now(UTC) - timedelta(hours=1))
    cluster.schedules.trigger("load", wait=True)
    export(folder, 1, 3)


@pytest.mark.parametrize("kind", ["allowed", "no interval"])
def test_a_snapshot_may_shrink_if_allowed_or_without_an_interval(cluster, add, tmp_path, kind):
    rebuild_snapshot(cluster, add, tmp_path, kind)
    cluster.schedules.trigger("load", wait=True)
    assert column(cluster, "open", "id") == [1, 3]


@pytest.mark.parametrize("ids", [(), (4,), (4, 5, 6, 7)], ids=["empty", "fewer", "more"])
def test_any_other_snapshot_is_refused_and_loses_no_interval(cluster, add, tmp_path, ids):
    rebuild_snapshot(cluster, add, tmp_path, "where")
    since = cluster.schedules.show("load").since
    export(tmp_path, *ids)
    view = fail(cluster)
    assert (view.state, view.since, column(cluster, "open", "id")) == ("held", since, [1, 2, 3])


def test_compactions_deletions_and_unions_need_no_permission(cluster, add, tmp_path):
    rows = [{"id": number, "shop": number % 2} for number in range(4)]
    peerdisco.from_items(rows, peer=cluster).write("tag://orders", partition_by="shop")
    program = """
BY_SHOP = {"mode": "replace_partitions", "partition_by": "shop"}
read("orders").filter("shop = 1").write("tag://orders", **BY_SHOP)
read("orders").union(from_items([{"id": 4, "shop": 0}])).write("tag://orders", **BY_SHOP)
from_items([]).write("tag://orders", replace_where="id = 1")
sale.select("id", shop="7").filter("false").write("tag://orders", replace_where="id = 2")
sale.select("id", shop="0").filter("false").write("tag://orders", **BY_SHOP)
"""
    add(START + program, tmp_path, since=datetime(2020, 1, 1, tzinfo=UTC))
    cluster.schedules.trigger("load", wait=True)
    assert column(cluster, "orders", "id") == [0, 3, 4]


def test_rows_that_a_run_has_only_copied_are_not_its_own(cluster, add, tmp_path):
    rows = [{"id": 7, "amount": 30}, {"id": 1, "amount": 5}]
    peerdisco.from_items(rows, tasks=1, peer=cluster).write("tag://orders")
    program = """
sale.write("tag://orders", mode="upsert", key="id")
sale.write("tag://orders", replace_where="amount = 30")
"""
    add(START + program, tmp_path, since=datetime(2020, 1, 1, tzinfo=UTC))
    assert "would remove 2 rows" in fail(cluster).error
    assert column(cluster, "orders", "id") == [1, 7]


@pytest.mark.ci
def test_a_first_append_needs_a_start_if_the_table_has_other_rows(cluster, add, tmp_path):
    export(tmp_path, 1, 2)
    program = f'{START}{EXPORT}.write("tag://orders", mode="append")'
    peerdisco.read(tmp_path / "export.csv", peer=cluster).write("tag://orders")
    add(f"{program}\n", tmp_path)
    assert "--since TIME" in fail(cluster).error
    since = datetime.now(UTC)
    add(program, tmp_path, replace=True, since=since)
    export(tmp_path, 3)
    cluster.schedules.trigger("load", wait=True)
    with pytest.raises(BadInput, match=r"Leave out --since.*backfill"):
        add(program, tmp_path, replace=True, since=since)
    assert column(cluster, "orders", "id") == [1, 2, 3]


def test_a_first_run_may_append_twice_to_a_new_table(cluster, add, tmp_path):
    add(START + 'sale.write("tag://orders", mode="append")\n' * 2, tmp_path)
    cluster.schedules.trigger("load", wait=True)
    assert column(cluster, "orders", "id") == [1, 1]


INCREMENTAL = """
import subprocess
orders = peerdisco.read(f"file://{{sys.argv[1]}}/export.csv")
def ask_child():
    code = "import peerdisco; print(peerdisco.run_interval().start)"
    return subprocess.check_output([sys.executable, "-c", code], text=True).strip()
def since(start):
    return orders.filter(f"created >= '{{start}}'")
def restart():
    if not os.path.exists(flag := f"{{sys.argv[1]}}/{{peerdisco.run_time().timestamp()}}"):
        open(flag, "w").close()
        os.kill(os.getpid(), 9)
{}
new.with_columns(day="created::date").write(
    "tag://orders", partition_by="day", mode="replace_partitions"
)
"""
SELECTIONS = {
    "unpacked": "start, end = peerdisco.run_interval(); new = since(start)",
    "child": "new = since(ask_child())",
    "restart": "new = since(peerdisco.once(lambda: peerdisco.run_interval().start)); restart()",
    "child and restart": "new = since(peerdisco.once(ask_child)); restart()",
}


@pytest.mark.ci("unpacked")
@pytest.mark.parametrize("way", SELECTIONS)
def test_a_second_load_of_a_day_does_not_erase_the_first(cluster, add, tmp_path, way):
    export(tmp_path, 1, 2, 3)
    add(INCREMENTAL.format(SELECTIONS[way]), tmp_path, since=datetime(2020, 1, 1, tzinfo=UTC))
    cluster.schedules.trigger("load", wait=True)
    export(tmp_path, 4, 5, 6, 7)
    view = fail(cluster)
    assert re.search(r"would remove 3 rows.*--allow-shrink.*allow_shrink=True", view.error)
    assert (view.state, column(cluster, "orders", "id")) == ("held", [1, 2, 3])


def test_a_restart_repeats_the_decision_about_a_snapshot(cluster, add, tmp_path):
    ending = """
print(peerdisco.run_interval())
if os.path.exists(f"{folder}/crash"):
    os.remove(f"{folder}/crash")
    os.kill(os.getpid(), 9)
"""
    rebuild_snapshot(cluster, add, tmp_path, "no interval", SNAPSHOT + ending)
    (tmp_path / "crash").touch()
    run = cluster.schedules.trigger("load", wait=True).runs[0]
    assert peerdisco.Run(run.name, cluster).details().attempts == 2
    assert column(cluster, "open", "id") == [1, 3]
