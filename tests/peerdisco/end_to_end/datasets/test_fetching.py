"""`to_arrow` and its siblings take shortcuts, because the user never sees their job."""

from decimal import Decimal

import pytest

pytest.importorskip("duckdb")
pd = pytest.importorskip("pandas")

import numpy as np  # noqa: E402
import pyarrow as pa  # noqa: E402

from peerdisco import BadQuery, Job, JobError, call, from_items  # noqa: E402
from tests.peerdisco.end_to_end.conftest import Nodes, client  # noqa: E402

ROWS = 300_000


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    nodes = Nodes(tmp_path_factory.mktemp("fetching"))
    yield nodes("node", "--slots", "2")
    nodes.stop()


@pytest.fixture
def cluster(node):
    connected = client(node)
    yield connected
    connected.purge_all([job.name for job in connected.jobs().jobs])
    connected.session.close()


def count_stages(cluster):
    return [len(cluster.job(job.name).stages) for job in cluster.jobs().jobs]


def test_a_query_on_a_frame_needs_no_job_unless_the_user_could_miss_it(cluster):
    frame = pd.DataFrame({"n": np.arange(ROWS), "shop": ["north", "south"] * (ROWS // 2)})
    expected = frame.groupby("shop", as_index=False).sum().to_dict("list")
    totals = from_items(frame, peer=cluster).group_by("shop").agg(n="sum(n)").sort("shop")
    frame.loc[0, ["n", "shop"]] = 7, "west"
    assert expected == totals.to_arrow().to_pydict()
    assert not cluster.jobs().jobs
    assert expected == totals.to_arrow(name="totals").to_pydict()
    assert expected == totals.to_arrow(single_task=False).to_pydict()
    assert expected == totals.collect().to_arrow().to_pydict()
    assert len(cluster.jobs().jobs) == 3


def test_an_error_in_the_client_is_reported_by_a_job(cluster):
    with pytest.raises(BadQuery, match="north"):
        from_items({"shop": ["north"]}, peer=cluster).select(n="shop::int").to_pandas()
    assert len(cluster.jobs().jobs) == 1


@pytest.mark.parametrize(
    "rows",
    [
        [{"x": 1}, {"x": 2.5}],
        [{"x": None}, {"x": "a", "Y": [1]}, {"y": [2.5]}],
        [{}, {"x": {"a": 1}}, {"x": {"b": "c"}}],
        [{"x": Decimal("1.5")}, {"x": 100}],
        [{"x": np.zeros(2, "f4")}, {"x": np.ones(3, "f4")}],
        [{"x": {}}, {"x": []}],
        [{"x": 2**60 + 1}, {"x": 0.5}],
        [{"x": 1}, {"x": "a"}],
        [{}, {}],
        [1, None, 2.5],
        [],
    ],
    ids=str,
)
def test_the_client_casts_inferred_types_as_a_stage_does(cluster, rows):
    numbers = from_items(range(len(rows) + 1), tasks=len(rows) + 1, peer=cluster)
    dataset = numbers.flat_map(lambda number: rows[number : number + 1])
    outcomes = []
    for fetch in (dataset.to_arrow, lambda: dataset.collect().to_arrow()):
        try:
            outcomes.append(fetch())
        except BadQuery as error:
            outcomes.append(str(error).partition("\n")[0])
    assert outcomes[0] == outcomes[1]


@pytest.mark.parametrize(
    "actions", [("to_arrow", "collect"), ("to_arrow", "persist"), ("collect", "to_arrow")]
)
def test_either_action_resumes_the_job_of_the_other(cluster, tmp_path, actions):
    def halve(number):
        if number == 3 and not (tmp_path / "mended").exists():
            raise ValueError("not yet")
        return number / 2 if number else 0

    numbers = from_items({"n": range(4)}, tasks=4, peer=cluster)
    halves = numbers.with_columns(half=call(halve, "n"))
    with pytest.raises(ValueError, match="not yet"):
        getattr(halves, actions[0])(max_cores=1)
    (failed,) = cluster.jobs().jobs
    (tmp_path / "mended").touch()
    result = getattr(halves, actions[1])(resume=failed.name)
    assert count_stages(cluster) == [1 if actions[0] == "to_arrow" else 2] * 2
    assert any(cluster.job(job.name).stages[0].reused for job in cluster.jobs().jobs)
    if actions[1] == "persist":
        assert result.map(lambda row: repr(row["half"])).take(1) == ["0.0"]
    assert pa.table(result)["half"].to_pylist() == [0, 0.5, 1, 1.5]


def test_each_task_changes_only_its_own_copy_of_a_large_array(cluster):
    weights = np.arange(ROWS)
    matrix = np.asfortranarray(np.ones((500, 300), "f4"))

    def change(line, params):
        yield int(weights[1] + params["matrix"][1, 2]), weights.ctypes.data % 64
        weights[1] = params["matrix"][1, 2] = 100

    inputs = [f"raw://{number}" for number in range(5)]
    job = Job(peer=cluster).run(input=inputs, map=change, params={"matrix": matrix})
    assert list(job.result()) == [(2, 0)] * 5
    assert list(Job(job.name, cluster).debug("map:0", trusted=True))


@pytest.mark.parametrize("sizes", [(1, ROWS), (ROWS, 1), (ROWS, ROWS)])
def test_a_resumed_job_keeps_its_tasks_whatever_the_size_of_its_arrays(cluster, sizes):
    def run(size, **options):
        weights, fails = np.ones(size), not options

        def count(line, _params):
            if line == "1" and fails:
                raise ValueError("not yet")
            yield line, len(weights)

        return Job(peer=cluster).run(
            input=["raw://0", "raw://1"], map=count, max_cores=1, **options
        )

    failed = run(sizes[0])
    with pytest.raises(JobError, match="not yet"):
        failed.wait()
    assert dict(run(sizes[1], resume=failed).result()) == {"0": sizes[0], "1": sizes[1]}
