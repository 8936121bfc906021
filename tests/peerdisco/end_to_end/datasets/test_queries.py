"""A query on real daemons: it uses the free slots, and outlives what dies at a decision."""

import os
import subprocess
import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import pytest

from tests.peerdisco.end_to_end.conftest import forked_daemons, wait_until

pytest.importorskip("duckdb")

import pyarrow as pa
from pyarrow import parquet

from peerdisco import DDFS, Job, from_items, increment_counter, read
from peerdisco.dataset.plan.stages import joins
from peerdisco.functions import Task
from peerdisco_common.rest.job_details import JobDescription
from peerdisco_webui.plan_tree import draw_tree

pytestmark = pytest.mark.usefixtures("distributed_queries")

KEYS = range(200)
FIRST, AGAIN = "first", "again" * 50


def table(peer, tasks=2, **columns):
    return from_items(pa.table(columns), tasks=tasks, peer=peer)


def test_a_function_for_each_group_gets_the_free_slots_however_few_the_bytes(cluster):
    sizes = table(cluster, k=KEYS).group_by("k").map_groups(lambda group: {"n": [len(group)]})
    rows = sizes.collect()
    assert [{"n": 1}] * len(KEYS) == list(rows)
    assert rows.jobs[0].status().stages[1].done >= cluster.slots() > 1


@pytest.mark.parametrize(("how", "broadcast"), [("inner", False), ("left", None), ("anti", None)])
def test_a_join_with_one_heavy_key_is_divided_among_tasks(cluster, monkeypatch, how, broadcast):
    monkeypatch.setattr(joins, "BROADCAST_BYTES", 0)
    numbers = table(cluster, 4, part=range(4)).select(n="part * 400_000 + unnest(range(400_000))")
    clicks = numbers.with_columns(k="if(n % 1000 = 1, n, 0)")
    users = table(cluster, k=[7, 1001] if how == "anti" else [0, 1001], user=["bot", "ada"])
    joined = clicks.join(users, "k", how, broadcast=broadcast)
    other = clicks.group_by("k").agg(n="0").filter("k = 1").group_by().agg(n="-count(*)")
    rows = joined.select("n").union(other).group_by().agg(c="count(*)", s="sum(n)").collect()
    heavy = [n for n in range(1_600_000) if n % 1000 != 1]
    others = [n for n in range(1, 1_600_000, 1000) if n != 1001]
    expected = {"inner": [*heavy, 1001], "left": [*heavy, 1001, *others], "anti": heavy + others}
    assert [(len(expected[how]) + 1, sum(expected[how]) - 1)] == list(rows.rows())
    job = rows.jobs[0]
    (stage,) = [n for n, one in enumerate(job.status().stages) if " join on" in one.description]
    labels = Counter(task.labels for task in cluster.tasks(job.name, stage).tasks)
    assert max(labels.values()) > 1


def test_a_list_of_jobs_shows_the_target_or_the_sources_of_a_query(cluster, tmp_path):
    (path := tmp_path / "orders.csv").write_text("k\n1\n")
    rows = read(path, peer=cluster).join(table(cluster, k=[1]), "k")
    jobs = rows.collect().jobs[0], rows.write("tag://queries:listed")
    listed = {job.name: job.subject for job in cluster.jobs(prefix="dataset-orders@").jobs}
    assert ["of orders.csv, items", "to tag://queries:listed"] == [listed[j.name] for j in jobs]


def named(folder, _):
    """The small side. Its first attempt is broadcast, and later ones are too large for that."""
    is_first = not any(folder.glob("named-*"))
    (folder / f"named-{Task.unasked.host}").touch()
    increment_counter("named")
    return [{"k": k, "name": FIRST if is_first else AGAIN} for k in KEYS]


def gated(folder, row):
    """Runs when the decision has been made, and keeps the small side's rows needed."""
    (folder / "reached").touch()
    while not (folder / "open").exists():
        time.sleep(0.05)
    if (folder / "broken").exists():
        raise ValueError("broken")
    increment_counter("gated")
    return True


def query(folder, peer):
    names = from_items([0], peer=peer).flat_map(
        partial(named, folder), schema={"k": int, "name": str}
    )
    return (
        table(peer, k=KEYS).join(names, "k").union(names).filter(partial(gated, folder)).sort("k")
    )


def check(job, rows):
    """All rows come from one attempt of the small side, whose size has made the decision."""
    name = (rows := list(rows))[0][1]
    outcome = "broadcast" if name == FIRST else "shuffled"
    assert sorted(2 * [(k, name) for k in KEYS]) == rows
    assert {"named": 1, "gated": len(rows)} == job.counters()
    assert [outcome] == [line.split()[-1] for one in job.status().stages for line in one.decided]


@pytest.fixture
def nodes(tmp_path, monkeypatch):
    monkeypatch.setattr(joins, "BROADCAST_BYTES", 20_000)
    with forked_daemons(tmp_path, 4, ("--slots", "2")) as started:
        yield {node.name: node for node in started}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("way", "victim"), [("plain", "coordinator"), ("cache", "small side"), ("resume", "small side")]
)
def test_a_node_death_during_the_broadcast_decision_loses_and_duplicates_no_rows(
    nodes, tmp_path, victim, way
):
    """Whether the small side runs again depends on who has fetched it; the simulator forces it."""
    peers = ",".join(node.http for node in nodes.values())
    options = {"backups": False, "retries": 0 if way == "resume" else None, "cache": way == "cache"}
    with ThreadPoolExecutor(1) as pool:
        result = pool.submit(query(tmp_path, peers).collect, **options)
        wait_until(lambda: result.done() or (tmp_path / "reached").exists(), "the decision is made")
        assert not result.done(), result.result()
        (listed,) = (cluster := Job("", peers).cluster).jobs().jobs
        (holder,) = (one.name.removeprefix("named-") for one in tmp_path.glob("named-*"))
        dead = cluster.job(listed.name).coordinator if victim == "coordinator" else holder
        if way == "resume":
            (tmp_path / "broken").touch()
            (tmp_path / "open").touch()
            assert isinstance(result.exception(), ValueError)
            (tmp_path / "broken").unlink()
        nodes[dead].kill()
        (tmp_path / "open").touch()
        if way == "resume":
            result = pool.submit(query(tmp_path, peers).collect, resume=listed.name, backups=False)
        rows = result.result()
    check(rows.jobs[0], rows.rows())


@pytest.mark.slow
def test_a_query_finishes_without_its_program(cluster, three, tmp_path):
    program = (
        "import pathlib, sys\n"
        f"from {__name__} import query\n"
        "query(pathlib.Path(sys.argv[1]), sys.argv[2]).write('tag://queries:alone', name='alone')"
    )
    with subprocess.Popen([sys.executable, "-c", program, tmp_path, three[0].http]) as process:
        try:
            wait_until((tmp_path / "reached").exists, "the decision is made")
        finally:
            process.kill()
    (tmp_path / "open").touch()
    (listed,) = cluster.jobs(prefix="alone").jobs
    (job := Job(listed.name, cluster)).wait()
    check(job, read("tag://queries:alone", peer=cluster).collect().rows())


def test_a_process_that_ran_a_user_function_is_not_reused_by_later_stages(cluster):
    def with_process(table):
        return table.append_column(f"p{table.num_columns}", [[os.getpid()] * len(table)])

    first = table(cluster, 1, k=[1]).map_batches(with_process, schema={"k": int, "p1": int})
    second = first.distinct().distinct("p1").group_by("k").map_groups(with_process)
    ((_, *processes),) = second.collect().rows()
    assert 2 == len(set(processes))
    wait_until(lambda: not any(Path(f"/proc/{one}").exists() for one in processes), "they end")


@pytest.fixture
def facts(cluster, tmp_path):
    for number in range(10):
        parquet.write_table(pa.table({"k": [number]}), tmp_path / f"facts-{number}.parquet")
    return read(f"{tmp_path}/facts-*.parquet", peer=cluster)


def not_seven(row):
    if row["k"] == 7:
        raise ValueError("seven")
    return True


@pytest.mark.ci
def test_max_failed_inputs_applies_separately_to_the_small_side_of_a_join(cluster, facts):
    blocked = table(cluster, 1, k=[7]).filter(not_seven)
    for large in (facts, facts.distinct("k")):
        with pytest.raises(ValueError, match="seven") as failed:
            large.join(blocked, "k", "anti").collect(max_failed_inputs=0.2)
        assert "1 of 1 inputs failed" in str(failed.value.__cause__)
    rows = facts.filter(not_seven).join(table(cluster, 1, k=[7, 8]), "k")
    assert [{"k": 8}] == list(rows.collect(max_failed_inputs=0.1))


@pytest.mark.ci
@pytest.mark.parametrize("where", [{}, {"runner": "inline"}])
def test_a_bad_record_fraction_applies_to_all_sources_and_to_a_small_join_side(cluster, where):
    many, few = table(cluster, k=range(100, 198)), table(cluster, 1, k=[7, 8]).filter(not_seven)
    for rows in (many.distinct().union(few), few.distinct().union(many)):
        assert 99 == rows.count(max_bad_records=0.01, **where)
    with pytest.raises(Exception, match="1 of 100 of the inputs"):
        many.distinct().union(few).count(max_bad_records=0.009, **where)
    with pytest.raises(Exception, match="1 of 2 of the small side"):
        many.join(few, "k", "anti").count(max_bad_records=0.1, **where)


@pytest.mark.ci
@pytest.mark.parametrize("where", [{}, {"runner": "inline"}])
def test_a_bad_record_fraction_after_a_shuffle_counts_all_union_branches(cluster, where):
    many = table(cluster, k=range(100, 198))
    few = table(cluster, 1, k=[7, 8]).distinct().filter(not_seven)
    deep_few = few.group_by().agg(k="max(k)")
    deep_many = many.distinct().group_by().agg(k="max(k)")
    assert 99 == deep_few.union(many).count(max_bad_records=0.01, **where)
    assert 2 == few.union(deep_many).count(max_bad_records=0.01, **where)
    with pytest.raises(Exception, match=r"1 of 10\d in stage \w+ and the other branches"):
        deep_few.union(many).count(max_bad_records=0.009, **where)


def test_a_join_side_with_large_files_has_no_separate_failed_input_limit(cluster, facts, tmp_path):
    for key, size in ((7, 17 << 20), (8, 0)):
        side = pa.table({"k": [key], "unread": [os.urandom(size)]})
        parquet.write_table(side, tmp_path / f"side-{key}.parquet")
    keys = read(f"{tmp_path}/side-*.parquet", peer=cluster).select("k").filter(not_seven)
    assert [{"k": 8}] == list(facts.join(keys, "k", "semi").collect(max_failed_inputs=0.2))


def test_a_failed_input_is_left_out_of_every_use_of_its_dataset(facts):
    assert 18 == facts.filter(not_seven).union(facts).count(max_failed_inputs=0.1)


def test_a_cached_small_side_stays_when_the_large_side_changes(cluster, facts):
    small = table(cluster, 1, k=[1, 2]).filter(not_seven)
    facts.join(small, "k").collect(cache=True)
    rows = facts.filter("k > 1").join(small, "k").collect(cache=True)
    assert ([{"k": 2}], 1) == (list(rows), rows.jobs[0].status().stages[0].reused)
    assert not [line for line in rows.jobs[0].status().cache_changes if "nothing of it" in line]


@pytest.mark.parametrize("form", ["csv", "jsonl", "text", "parquet"])
def test_a_sample_is_the_same_however_its_file_is_cut(cluster, tmp_path, monkeypatch, form):
    path, numbers = tmp_path / f"numbers.{form}", range(9000)
    if form == "parquet":
        parquet.write_table(pa.table({"value": numbers}), path, row_group_size=500)
    else:
        line = {"csv": '{},"two\nlines"\n\n', "jsonl": '{{"value": {}}}\n\n', "text": "{}\n"}[form]
        path.write_text("value,note\n" * (form == "csv") + "".join(map(line.format, numbers)))
    monkeypatch.setattr(type(cluster), "chunk_bytes", lambda *_: path.stat().st_size // 3)
    sample = read(path, peer=cluster).sample(0.1, seed=1).select("value")
    cut = sample.collect(split_size=path.stat().st_size // 3)
    assert cut.jobs[0].status().stages[0].done > 1
    assert list(sample.collect(runner="inline", split_size=1 << 30)) == list(cut)
    assert 800 < len(list(cut)) < 1000


def test_ties_and_limits_keep_the_order_of_the_input_through_a_wide_shuffle(cluster):
    rows = table(cluster, 12, part=range(12)).select(n="part * 20_000 + unnest(range(20_000))")
    before = rows.with_columns(before="lag(n) over (partition by n % 997 order by n < 0)")
    wrong = before.filter("before is distinct from if(n < 997, null, n - 997)")
    assert wrong.count(partitions=20) == 0
    assert [(n,) for n in range(99_990, 100_010)] == list(rows.limit(20, 99_990).collect().rows())


def test_files_with_the_same_name_in_a_tag_are_sampled_independently(cluster, tmp_path):
    for day in "ab":
        (path := tmp_path / "export.csv").write_text(
            "day,n\n" + "".join(f"{day},{n}\n" for n in KEYS)
        )
        DDFS(cluster).push("exports", [path])
    sample = read("tag://exports", peer=cluster).sample(0.5, seed=1)
    rows = list(sample.collect().rows())
    assert len({n for _, n in rows}) > 0.65 * len(KEYS)
    assert rows == list(sample.collect(runner="inline").rows())


@pytest.mark.quick("broadcast")
@pytest.mark.parametrize("method", ["broadcast", "shuffle", "one task"])
def test_the_plan_of_a_job_shows_what_ran(cluster, monkeypatch, method):
    if method == "shuffle":
        monkeypatch.setattr(joins, "BROADCAST_BYTES", 0)
    names = table(cluster, k=[1, 2, 3], name=["<b>", "x", "y"]).filter("name <> '<b>'")
    rows = table(cluster, k=KEYS).join(names, "k").collect(single_task=method == "one task")
    name = rows.jobs[0].name
    described = cluster.session.call("GET", f"/api/v1/jobs/{name}/description", JobDescription)
    assert described.total == 4
    tree = draw_tree(described.plan)
    assert [(row.depth, row.step.text, row.step.rows, row.step.method) for row in tree] == [
        (0, "read items: k", 200, ""),
        (1, "read items: k, name", 3, ""),
        (1, "filter name <> '<b>'", 2, ""),
        (0, "inner join on k", 2, method),
    ]

    def page():
        with cluster.session.stream("GET", f"/jobs/{name}") as response:
            return response.read().decode()

    wait_until(lambda: 'class="plan"' in page(), "the plan on the job's page")
    assert "203 records" not in page(), "the rows of both tables do not flow along one arrow"
    assert "name &lt;&gt; &#39;&lt;b&gt;&#39;" in page()
