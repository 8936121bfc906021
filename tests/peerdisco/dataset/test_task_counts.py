"""SQL stages use the cluster's slots, and nothing else depends on the number of slots."""

import io

import pytest

pytest.importorskip("duckdb")

import pyarrow as pa
from pyarrow import parquet

from peerdisco import BadQuery, Columns, connect, query, read
from peerdisco.client.cluster import Cluster
from peerdisco.dataflow.columns.small_tables import decode_together
from peerdisco.dataflow.columns.stored import encode_table
from peerdisco.dataflow.record_stream import TABLES_MAGIC, end_mark, read_frames
from peerdisco.dataset.plan.rules import growing_joins
from peerdisco.node.coordination.state import partitions

pytestmark = pytest.mark.ci

ROWS = 2000


@pytest.fixture
def visits(tmp_path):
    table = pa.table({"n": range(ROWS), "day": [number % 20 for number in range(ROWS)]})
    parquet.write_table(table, tmp_path / "visits.parquet")
    return read(tmp_path / "visits.parquet")


@pytest.fixture
def cluster(nodes, monkeypatch):
    monkeypatch.setattr(partitions, "TASK_RECORDS", 2 * ROWS)
    cluster = connect(nodes[0].address)
    yield cluster
    cluster.session.close()


@pytest.fixture
def run_on_slots(cluster, monkeypatch):
    def run(dataset, slots, **options):
        monkeypatch.setattr(Cluster, "slots", lambda _: slots)
        return dataset.collect(peer=cluster, single_task=False, **options)

    return run


def count_tasks(rows):
    return [stage.done for stage in rows.jobs[0].status().stages]


def test_only_uncached_sql_stages_follow_the_slots(visits, run_on_slots):
    groups = visits.group_by("n").count()
    for slots in (2, 7):
        rows = run_on_slots(groups, slots)
        assert sorted(row["n"] for row in rows) == list(range(ROWS))
        assert count_tasks(rows) == [1, slots]
    assert count_tasks(run_on_slots(groups, 7, cache=True)) == [1, 1]
    assert count_tasks(run_on_slots(groups.filter(lambda row: True), 7)) == [1, 1]


def test_a_query_resumes_on_a_cluster_of_another_size(visits, run_on_slots, cluster):
    total = visits.group_by("n").count().agg(total="sum(count)")
    with pytest.raises(BadQuery):
        run_on_slots(total.select(total="total::tinyint"), 7, name="resized")
    (failed,) = (job.name for job in cluster.jobs().jobs if job.name.startswith("resized"))
    rows = run_on_slots(total.select(total="total::int"), 3, resume=failed)
    assert list(rows) == [{"total": ROWS}]
    assert [bool(task.made_by) for task in cluster.tasks(rows.jobs[0].name, 1).tasks] == [True] * 7


@pytest.mark.parametrize("how", ["inner", "left", "right"])
def test_a_join_that_multiplies_small_inputs_runs_in_several_tasks(
    visits, cluster, monkeypatch, how
):
    monkeypatch.setattr(growing_joins, "TASK_ROWS", 40_000)
    text = f"select count(a.n + b.n) as pairs from t a {how} join t b using (day)"
    rows = query(text, t=visits).collect(peer=cluster, single_task=True)
    assert list(rows) == [{"pairs": ROWS * ROWS // 20}]
    # Each task of the join sends one row, its partial count.
    pages = (cluster.tasks(rows.jobs[0].name, index) for index in range(len(count_tasks(rows))))
    assert [1] * 5 in [[task.records_out for task in page.tasks] for page in pages]


def test_small_tables_are_joined_by_name_and_schema_in_their_order():
    parts = [("a", [1]), ("b", [7]), ("a", [2]), ("a", [2.5]), ("b", [8]), ("a", [3])]
    frames = [encode_table(Columns(pa.table({"x": values}), name=name)) for name, values in parts]
    stream = b"".join([TABLES_MAGIC, *(frame.data for frame in frames), end_mark(len(parts))])
    tables = decode_together(read_frames(io.BytesIO(stream)))
    found = [(table.name, table.table["x"].to_pylist()) for table in tables]
    assert found == [("a", [1, 2]), ("a", [2.5]), ("a", [3]), ("b", [7, 8])]
