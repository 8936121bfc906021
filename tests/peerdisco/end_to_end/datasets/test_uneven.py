"""Uneven data on real nodes: memory limits, wide rows, huge keys and a lost node."""

from concurrent.futures import ThreadPoolExecutor

import pytest

duckdb = pytest.importorskip("duckdb")
parquet = pytest.importorskip("pyarrow.parquet")

import numpy as np  # noqa: E402 - after the skips
import pyarrow as pa  # noqa: E402

from peerdisco import Job, JobError, from_items, read, result_iterator  # noqa: E402
from peerdisco.util import kvgroup  # noqa: E402
from tests.peerdisco.end_to_end.conftest import forked_daemons  # noqa: E402

pytestmark = pytest.mark.slow


def write_pages(path, codes, **options):
    bodies = pa.array(["", *(f"{number} " + "word " * 3000 for number in range(9))])
    body = pa.DictionaryArray.from_arrays(codes, bodies)
    table = pa.table({"id": np.arange(len(codes)), "body": body})
    parquet.write_table(table, path, store_schema=False, **options)


def count_failures(rows):
    return sum(stage.failed for stage in rows.jobs[0].status().stages)


@pytest.mark.ci
def test_repeated_texts_are_split_and_streamed_by_their_decoded_size(cluster, tmp_path):
    codes = np.concatenate([np.zeros(2000, int), np.arange(58_000) % 10])
    write_pages(tmp_path / "pages.parquet", codes, row_group_size=2000)
    pages = read(tmp_path / "pages.parquet", peer=cluster)
    rows = pages.filter("id % 100 = 1").collect(memory="400M")
    assert (len(rows), count_failures(rows)) == (600, 0)
    assert rows.jobs[0].status().stages[0].done > 1
    rows = pages.map(lambda row: len(row["body"])).collect(memory="400M")
    assert (sum(rows), count_failures(rows)) == (52_200 * 15_002, 0)
    assert rows.jobs[0].status().stages[0].done == 1


def test_long_texts_that_an_average_hides_stay_within_the_limit(cluster, tmp_path):
    codes = np.zeros(3_000_000, int)
    codes[-40_000:] = 1
    write_pages(tmp_path / "pages.parquet", codes, row_group_size=len(codes))
    pages = read(tmp_path / "pages.parquet", peer=cluster).filter("body <> ''")
    assert pages.persist(memory="400M").count(memory="400M") == 40_000


def test_the_dictionary_of_an_arrow_file_is_decoded_in_small_batches(cluster, tmp_path):
    table = pa.table({"body": pa.DictionaryArray.from_arrays([0] * 40_000, ["word " * 3000])})
    with pa.ipc.new_file(tmp_path / "pages.arrow", table.schema) as file:
        file.write_table(table)
    pages = read(tmp_path / "pages.arrow", peer=cluster)
    rows = pages.agg(size="sum(strlen(body))").collect(memory="400M")
    assert (rows[0]["size"], count_failures(rows)) == (600_000_000, 0)


def test_a_row_group_that_is_larger_than_the_limit_is_streamed(cluster, tmp_path):
    values = np.random.default_rng(1).integers(0, 1 << 62, 50_000_000)
    path = tmp_path / "values.parquet"
    parquet.write_table(pa.table({"x": values}), path, row_group_size=len(values))
    rows = read(path.as_uri(), peer=cluster).agg(x="max(x)").collect(memory="350M")
    assert (rows[0]["x"], count_failures(rows)) == (values.max(), 0)
    path.unlink()


def list_of_one_user(cluster, count):
    numbers = from_items([1], tasks=1, peer=cluster).select(n=f"unnest(range({count}))")
    clicks = numbers.select("n", user="'bot'").group_by("user")
    return clicks.agg(n="len(list(repeat('x', 1000) || n))")


def test_a_task_without_a_limit_runs_again_with_more_memory(cluster):
    # A speculative copy of the task would fail too.
    rows = list_of_one_user(cluster, 1_200_000).collect(retries=0, backups=False)
    assert (rows[0]["n"], count_failures(rows)) == (1_200_000, 1)


@pytest.mark.ci
def test_the_first_line_of_an_error_names_the_step_the_key_and_the_remedy(cluster):
    line = r"^.*agg n = len\(list.*user = 'bot'.*Give the query more memory="
    with pytest.raises(JobError, match=line):
        list_of_one_user(cluster, 500_000).collect(memory="400M")


def test_the_memory_grows_only_up_to_what_a_node_has(nodes, connect_to):
    cluster = connect_to(nodes("small", "--memory", "1G"))
    with pytest.raises(JobError, match=r"^.*agg n = .*user = 'bot'.*larger node"):
        list_of_one_user(cluster, 1_200_000).collect()


def test_a_divided_join_survives_the_loss_of_a_node(tmp_path, connect_to, until):
    parquet.write_table(pa.table({"shop": range(3, 2000)}), tmp_path / "shops.parquet")
    for part in range(12):
        n = np.arange(part * 300_000, (part + 1) * 300_000)
        shop = pa.array(np.where(n % 5, 7, n % 999), mask=n % 11 == 0)
        parquet.write_table(pa.table({"shop": shop, "n": n}), tmp_path / f"sales{part}.parquet")
    shops, sales = f"{tmp_path}/shops.parquet", f"{tmp_path}/sales*.parquet"
    results = {"rows": "count(*)", "total": "sum(n)", "slow": "max(sha256(n::varchar))"}
    with (
        forked_daemons(tmp_path / "nodes", 3, ("--slots", "2")) as nodes,
        ThreadPoolExecutor(1) as pool,
    ):
        cluster = connect_to(nodes[0])
        joined = read(shops).join(read(sales), on="shop", how="full").agg(**results)
        result = pool.submit(joined.collect, peer=cluster, single_task=False)
        until(lambda: cluster.jobs().jobs, "the job exists")
        name = cluster.jobs().jobs[0].name
        until(lambda: any(s.done for s in cluster.job(name).stages[1:2]), "the join has begun")
        nodes[2].kill()
        rows = list(result.result().rows())
        assert sum(bool(task.share) for task in cluster.tasks(name, 1).tasks) > 2
        assert any(task.attempts > 1 for task in cluster.tasks(name, 0).tasks)
    text = f"select {', '.join(results.values())} from '{shops}' full join '{sales}' using (shop)"
    with duckdb.connect() as judge:
        assert rows == judge.sql(text).fetchall()


def test_a_sorted_job_streams_a_key_with_more_values_than_fit_in_memory(cluster):
    def emit(line, params):
        for number in range(200_000):
            yield "bot" if number % 2 else f"user {number % 1000}", f"{line}{number:999}"

    def add_up(pairs, params):
        for key, values in kvgroup(pairs):
            yield key, sum(map(len, values))

    job = Job("huge-key", cluster).run(
        input=[f"raw://{part}" for part in range(4)],
        map=emit,
        reduce=add_up,
        sort=True,
        partitions="auto",
        memory="256M",
    )
    sizes = dict(result_iterator(job.wait()))
    assert (sizes.pop("bot"), sum(sizes.values())) == (400_000_000, 400_000_000)
