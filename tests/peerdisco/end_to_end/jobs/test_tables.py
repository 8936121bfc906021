"""Jobs on whole tables survive what every job survives."""

import pytest

from peerdisco import Columns, Job
from tests.peerdisco.end_to_end.conftest import forked_daemons

pa = pytest.importorskip("pyarrow")
pytest.importorskip("numpy")

TASKS, ROWS = 6, 1000


def numbers(text, params):
    import time

    time.sleep(0.3)
    start = int(text) * ROWS
    yield Columns(pa.table({"n": [n % 100 for n in range(start, start + ROWS)]}), "n")


def count(records, params):
    import time

    time.sleep(0.5)
    yield Columns(records.to_arrow().group_by("n").aggregate([("n", "count")]))


@pytest.mark.slow
def test_outputs_that_are_lost_with_a_node_are_made_again(tmp_path, connect_to, until):
    with forked_daemons(tmp_path / "nodes", 3, ("--slots", "1")) as nodes:
        job = Job("tables", connect_to(nodes[0])).run(
            input=[f"raw://{number}" for number in range(TASKS)],
            map=numbers,
            reduce=count,
            partitions=4,
        )
        until(lambda: job.status().stages[0].done >= TASKS - 1, "all nodes have done maps")
        nodes[0].kill()
        counted = job.result(timeout=60).to_arrow(["n", "count"]).sort_by("n")
        assert {"n": [*range(100)], "count": [TASKS * ROWS // 100] * 100} == counted.to_pydict()
