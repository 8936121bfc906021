"""Queries that run as one statement on real nodes: their slots, their failures and their pages."""

import json
import signal
import sys
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal
from subprocess import PIPE, Popen
from urllib.request import urlopen

import psutil
import pytest

pytest.importorskip("duckdb")

import numpy as np
import pyarrow as pa
from click.testing import CliRunner
from pyarrow import parquet

import peerdisco
from peerdisco import BadQuery, Job, JobError, from_items, read
from peerdisco.cli.job import show
from peerdisco.cli.job_insight import plan_of
from peerdisco.dataset.execution import ways
from peerdisco.demo.nodes import join_token_of
from tests.peerdisco.end_to_end.conftest import Nodes, client, forked_daemons, wait_until
from tests.statements import is_statement

pytestmark = pytest.mark.slow

ROWS = 2_000_000
SLOTS = 4
SLOW = "sum(length(sha256(sha256(repeat(n::varchar, 500)))))"
"""Takes far longer than any test waits."""
GIVES_WAY = "the query runs by stages instead of as one statement, because "


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    nodes = Nodes(tmp_path_factory.mktemp("statements"))
    # With an extra slot, a query could finish while a test expects it to wait for a full node.
    yield nodes("node", "--slots", str(SLOTS), "--set", "coordination.extra_slots_level=0")
    nodes.stop()


@pytest.fixture
def cluster(node):
    connected = client(node)
    yield connected
    connected.purge_all([job.name for job in connected.jobs().jobs])
    wait_until(lambda: not connected.status().slots_busy, "the slots are free")
    connected.session.close()


@pytest.fixture(scope="module")
def url(tmp_path_factory):
    path = tmp_path_factory.mktemp("numbers") / "numbers.parquet"
    numbers = np.arange(ROWS)
    parquet.write_table(pa.table({"n": numbers, "k": numbers % 4}), path, row_group_size=20_000)
    return path.as_uri()


@pytest.fixture
def numbers(url, cluster):
    return read(url, peer=cluster)


@pytest.fixture
def start(cluster):
    """Runs actions in the background, and kills their jobs at the end of the test."""
    with ThreadPoolExecutor(2) as pool:
        yield pool.submit
        for job in cluster.jobs().jobs:
            cluster.kill(job.name)


def find_job(cluster, prefix):
    def find():
        return [job.name for job in cluster.jobs().jobs if job.name.startswith(prefix)]

    wait_until(find, f"the job {prefix} exists")
    return Job(find()[0], cluster)


def occupy(cluster, slots, seconds=600):
    def sleep(_line, _params):
        import time

        time.sleep(seconds)
        return []

    job = Job("busy", cluster).run(input=[f"raw://{n}" for n in range(slots)], map=sleep)
    wait_until(lambda: cluster.status().slots_busy == slots, "the slots are busy")
    return job


def counts(dataset, **options):
    return dataset.group_by("k").agg(total="sum(n)").sort("k").collect(**options)


TOTALS = [(k, sum(range(k, ROWS, 4))) for k in range(4)]


@pytest.mark.ci("idle")
@pytest.mark.parametrize(
    ("others", "options", "busy"),
    [(0, {}, SLOTS), (0, {"max_cores": 2}, 2), (1, {}, SLOTS), (1, {"max_cores": 2}, 3)],
    ids=["idle", "max_cores", "shared", "both"],
)
def test_a_statement_holds_the_free_slots_and_advances_until_it_is_killed(
    node, numbers, cluster, start, others, options, busy
):
    if others:
        occupy(cluster, others)
    action = start(numbers.group_by().agg(x=SLOW).collect, name="slow", **options)
    job = find_job(cluster, "slow")
    wait_until(lambda: job.status().stages[0].percent, "the statement advances")
    wait_until(lambda: cluster.status().slots_busy == busy, "its slots count as busy")
    with urlopen(f"http://{node.http}/api/v1/nodes/node") as response:
        tasks = json.load(response)["activity"]["tasks"]
    assert sum(task["slots"] for task in tasks) == busy
    job.kill()
    with pytest.raises(JobError, match="killed"):
        action.result()
    wait_until(lambda: cluster.status().slots_busy == others, "its slots are free")
    assert len(cluster.jobs().jobs) == 1 + others  # A kill does not start the stages.


def test_another_job_waits_for_the_granted_slots_and_then_receives_all(numbers, cluster, start):
    start(numbers.group_by().agg(x=SLOW).collect, name="slow")
    job = find_job(cluster, "slow")
    wait_until(lambda: cluster.status().slots_busy == SLOTS, "the statement runs")
    waiting = start(occupy, cluster, SLOTS)
    other = find_job(cluster, "busy")
    percent = job.status().stages[0].percent
    wait_until(lambda: job.status().stages[0].percent > percent, "the statement advances")
    assert not other.status().stages[0].running
    job.kill()
    wait_until(lambda: other.status().stages[0].running == SLOTS, "the other job has all slots")
    waiting.result()


@pytest.mark.ci
def test_the_page_shows_the_operators_without_the_values_of_parameters(numbers, cluster, node):
    names = from_items(pa.table({"k": [1, 2], "name": ["ada", "hush-hush"]}), peer=cluster)
    joined = numbers.join(names.filter(peerdisco.sql("name <> $x", x="hush-hush")), "k")
    rows = counts(joined)
    assert list(rows.rows()) == TOTALS[1:2]
    (job,) = rows.jobs
    steps = plan_of(cluster, job.status())
    assert all(step.time_s for step in steps)
    assert "hush" not in str(steps)
    rows_by_text = {step.text: step.rows for step in steps}
    assert rows_by_text["read items"] == 2
    assert rows_by_text["inner hash join on k"] == ROWS // 4
    assert any(text.endswith("numbers.parquet") for text in rows_by_text)
    shown = CliRunner().invoke(show, [job.name], env={"PEERDISCO": node.http}).output
    assert f"inner hash join on k (rows: {ROWS // 4:,})" in shown


@pytest.mark.ci
def test_the_page_shows_the_rows_of_a_scan_before_and_after_its_filters(numbers, cluster):
    def list_steps(dataset):
        steps = plan_of(cluster, counts(dataset).jobs[0].status())
        assert "777" not in str([step.text for step in steps])
        return [(step.text.rpartition("/")[2], step.rows) for step in steps]

    whole = ("numbers.parquet", ROWS)
    assert list_steps(numbers.filter("n >= 777"))[:2] == [whole, ("filter on n", ROWS - 777)]
    assert list_steps(numbers)[:2] == [whole, ("hash group by", 4)]
    joined = list_steps(numbers.join(from_items(pa.table({"k": [1, 2]}), peer=cluster), "k"))
    early = ("early filter of a later join or sort on k", ROWS // 2)
    assert joined[joined.index(whole) + 1] == early
    assert ("union", ROWS + 5) in list_steps(numbers.union(numbers.filter("n < 5")))


INTERRUPTED = {
    "collect": ("slow.collect()", True),
    "stages": ("slow.collect(single_task=False)", True),
    "command": ("sys.argv[1:] = 'sql', f'select {SLOW} from {url!r}'; main()", True),
    "name": ("slow.collect(name='kept')", False),
    "cache": ("slow.collect(cache=True)", False),
    "function": ("slow.map(dict).collect()", False),
    "persist": ("slow.persist()", False),
    "write": ("slow.write('tag://kept')", False),
}


@pytest.mark.ci("collect", "write")
@pytest.mark.parametrize("case", INTERRUPTED)
def test_ctrl_c_kills_only_a_job_whose_result_nobody_can_use(case, url, node, cluster):
    action, is_killed = INTERRUPTED[case]
    program = f"""if True:
        import os, signal, sys, peerdisco
        signal.signal(signal.SIGINT, signal.default_int_handler)
        from peerdisco.cli import main
        url, peer, SLOW = {url!r}, {node.http!r}, {SLOW!r}
        os.environ["PEERDISCO"] = peer
        slow = peerdisco.read(url, peer=peer).group_by().agg(x=SLOW)
        {action}"""
    with Popen([sys.executable, "-c", program], stderr=PIPE, text=True) as process:
        try:
            job = find_job(cluster, "")
            wait_until(lambda: job.status().stages[0].running, "the query runs")
            process.send_signal(signal.SIGINT)
            _, errors = process.communicate()
        finally:
            process.kill()
    assert "KeyboardInterrupt" in errors or "Aborted!" in errors
    assert ("continues" if is_killed else "was killed") not in errors
    wait_until(lambda: job.status().state.is_final == is_killed, "the job has its state")


@pytest.mark.ci
def test_too_few_slots_lead_to_stages_but_not_in_a_rerun(numbers, cluster, monkeypatch, capfd):
    monkeypatch.setattr(ways.STATEMENT, "column_bytes_max", 5 << 19)
    (first,) = counts(numbers).jobs
    assert is_statement(first)
    occupy(cluster, SLOTS - 1)
    rows = counts(numbers, name="crowded")
    assert list(rows.rows()) == TOTALS
    assert not is_statement(rows.jobs[0])
    assert f"{GIVES_WAY}only 1 slot of its node could read" in capfd.readouterr().err
    assert [job.name for job in cluster.jobs().jobs if "crowded" in job.name] == [rows.jobs[0].name]
    for job in (first, *rows.jobs):
        again = Job(cluster.rerun(job.name), cluster)
        again.wait()
        assert again.status().stages[-1].records_out == len(TOTALS)


def test_a_lack_of_memory_leads_to_stages_at_once(cluster, tmp_path, capfd):
    rows = np.arange(12_000_000)
    keys = (rows % 64).astype("int8")
    parquet.write_table(pa.table({"k": keys, "n": (rows % 10_007).astype("int32")}), tmp_path / "t")
    table = read((tmp_path / "t").as_uri(), "parquet", peer=cluster)
    medians = table.group_by("k").agg(m="median(n::decimal(38, 2))")
    assert "all steps as one statement" in medians.explain(memory="700M")
    result = medians.collect(memory="700M")
    assert len(result) == 64
    assert f"{GIVES_WAY}it has run out of memory" in capfd.readouterr().err
    Job(cluster.rerun(result.jobs[0].name), cluster).wait()
    assert "the limit with a memory limit of 300 MB" in medians.explain(memory="300M")


def test_a_large_source_that_cannot_be_scanned_leads_to_stages(cluster, tmp_path, capfd):
    parquet.write_table(pa.table({"n": [1], "k": [0]}), tmp_path / "a.parquet")
    ones = pa.repeat(1, 20_000_000)
    without_bounds = {"write_statistics": False}
    parquet.write_table(pa.table({"n": ones, "k": ones}), tmp_path / "b.parquet", **without_bounds)
    rows = counts(read(f"{tmp_path.as_uri()}/*.parquet", peer=cluster))
    assert list(rows.rows()) == [(0, 1), (1, len(ones))]
    assert f"{GIVES_WAY}DuckDB cannot scan" in capfd.readouterr().err


def test_decimals_that_duckdb_cannot_decode_waste_no_job(cluster, tmp_path, capfd):
    prices = pa.table({"price": pa.repeat(Decimal("1.50"), 100_000)})
    split = {"use_dictionary": False, "column_encoding": "BYTE_STREAM_SPLIT"}
    parquet.write_table(prices, tmp_path / "a.parquet", **split)
    total = read(f"{tmp_path.as_uri()}/a.parquet", peer=cluster).group_by().agg(x="sum(price)")
    assert "BYTE_STREAM_SPLIT" in total.explain()
    assert list(total.collect().rows()) == [(150_000,)]
    assert GIVES_WAY not in capfd.readouterr().err


def test_explain_names_the_column_that_prevents_a_small_scan(cluster, tmp_path):
    parquet.write_table(pa.table({"n": [1]}), tmp_path / "a.parquet")
    parquet.write_table(pa.table({"n": [2], "coupon": ["x"]}), tmp_path / "b.parquet")
    coupons = read(f"{tmp_path.as_uri()}/*.parquet", peer=cluster).group_by("coupon").count()
    assert "its files differ in the column coupon" in coupons.explain()


def test_a_killed_worker_process_only_repeats_the_task(numbers, node, cluster, start):
    action = start(numbers.group_by().agg(x=SLOW.replace("500", "100")).collect, name="slow")
    job = find_job(cluster, "slow")
    wait_until(lambda: job.status().stages[0].percent, "the statement advances")
    processes = psutil.Process(node.pid).children(recursive=True)
    max(processes, key=psutil.Process.num_threads).send_signal(signal.SIGSEGV)
    rows = action.result()
    assert list(rows.rows()) == [(64 * ROWS,)]
    assert [one.name for one in rows.jobs] == [job.name]
    assert job.status().stages[0].failed == 1


@pytest.mark.ci
def test_a_real_error_keeps_its_class_and_names_its_step(numbers, cluster, capfd):
    with pytest.raises(BadQuery, match="Could not convert string") as raised:
        numbers.group_by().agg(x="sum(('x' || n)::int)").collect()
    (failed,) = cluster.jobs().jobs
    assert failed.name == raised.value.__cause__.job
    assert any(step.has_failed for step in plan_of(cluster, cluster.job(failed.name)))
    assert GIVES_WAY not in capfd.readouterr().err


def test_a_small_write_is_a_statement_that_never_gives_up(numbers, cluster, monkeypatch):
    monkeypatch.setattr(ways.STATEMENT, "column_bytes_max", 5 << 20)
    occupy(cluster, SLOTS - 1)
    totals = numbers.group_by("k").agg(total="sum(n)")
    job = totals.write("tag://totals", partition_by="k")
    assert is_statement(job)
    assert list(read("tag://totals", peer=cluster).select("k", "total").collect().rows()) == TOTALS
    assert not is_statement(numbers.filter("n < 5").write("tag://few"))
    monkeypatch.setattr(ways.STATEMENT, "column_bytes_max", 5 << 19)
    assert not is_statement(totals.write("tag://totals", partition_by="k"))


def test_a_write_with_a_memory_limit_keeps_its_stages(numbers):
    """The write must succeed without its client, which alone could start the stages later."""
    totals = numbers.group_by("k").agg(total="sum(n)")
    assert is_statement(totals.collect(memory="1G").jobs[0])
    assert not is_statement(totals.write("tag://limited", memory="1G"))


@pytest.mark.parametrize("single_task", [True, False])
def test_resume_keeps_the_kind_of_plan(numbers, cluster, start, monkeypatch, single_task):
    busy = occupy(cluster, SLOTS)
    start(counts, numbers, name="killed", single_task=single_task)
    killed = find_job(cluster, "killed")
    killed.kill()
    wait_until(lambda: killed.status().state.is_final, "the job has ended")
    busy.kill()
    if single_task:  # By its size, the query would now have stages.
        monkeypatch.setattr(ways.STATEMENT, "column_bytes_max", 1 << 20)
    with pytest.warns(UserWarning, match="has finished no task"):
        rows = counts(numbers, resume=killed.name)
    assert list(rows.rows()) == TOTALS
    assert is_statement(rows.jobs[0]) == single_task


def test_a_tag_of_a_thousand_partitions_is_one_statement(cluster):
    days = ways.STATEMENT.files_max
    table = pa.table({"day": np.arange(days * 10) % days, "n": np.arange(days * 10)})
    from_items(table, peer=cluster).write("tag://days", partition_by="day")
    chosen = from_items(pa.table({"day": [3, 5]}), peer=cluster)
    stored = read("tag://days", peer=cluster)
    rows = stored.join(chosen, "day").group_by("day").agg(n="max(n)").sort("day").collect()
    assert list(rows.rows()) == [(3, 9 * days + 3), (5, 9 * days + 5)]
    assert is_statement(rows.jobs[0])
    from_items(table[:1], peer=cluster).write("tag://days", partition_by="day", mode="append")
    assert "more than 1,000 files" in stored.group_by("day").agg(n="max(n)").explain()


def test_a_node_without_replicas_copies_large_blobs(nodes, tmp_path):
    stores = nodes("stores")
    nodes("computes", "--ephemeral", "--labels", "far", join=join_token_of(stores))
    values = np.random.default_rng(1).integers(0, 1 << 40, 3_000_000)
    parquet.write_table(pa.table({"n": values}), tmp_path / "large.parquet")
    peerdisco.DDFS(stores.http).push("large", [str(tmp_path / "large.parquet")])
    rows = read("tag://large", peer=stores.http).group_by().agg(n="max(n)").collect(labels="far")
    assert list(rows.rows()) == [(values.max(),)]
    cluster = rows.jobs[0].cluster
    texts = [step.text for step in plan_of(cluster, rows.jobs[0].status())]
    assert texts == ["read tag://large", "ungrouped aggregate"]


def test_a_lost_node_only_repeats_the_task(tmp_path, url):
    with forked_daemons(tmp_path, 3, ("--slots", "2")) as daemons, ThreadPoolExecutor(1) as pool:
        peers = ",".join(daemon.http for daemon in daemons)
        query = read(url, peer=peers).group_by().agg(x=SLOW.replace("500", "100"))
        action = pool.submit(query.collect, name="slow")
        job = find_job(Job("any", peers).cluster, "slow")
        wait_until(lambda: job.status().stages[0].percent, "the statement advances")
        (attempt,) = job.status().attempts
        next(daemon for daemon in daemons if daemon.name == attempt.node).kill()
        rows = action.result()
        assert list(rows.rows()) == [(64 * ROWS,)]
        assert [one.name for one in rows.jobs] == [job.name]
