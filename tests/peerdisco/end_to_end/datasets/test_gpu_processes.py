"""What the processes of a query with a GPU step import, and how they move its batches."""

import sys
import threading
import time

import pytest
import sortedcontainers

pytest.importorskip("duckdb")

import numpy as np

from peerdisco import connect, from_items, per_process
from tests.peerdisco.end_to_end.conftest import forked_daemons

pytestmark = pytest.mark.ci

LIBRARIES = ("hypothesis", "sortedcontainers", "tomlkit")


@pytest.fixture(scope="module")
def peer(tmp_path_factory):
    options = ("--slots", "2", "--gpus", "1")
    with forked_daemons(tmp_path_factory.mktemp("gpu"), 1, options) as (node,):
        yield node.http


def list_imported():
    return " ".join(name for name in LIBRARIES if name in sys.modules)


def decode(row):
    import tomlkit

    return {"n": int(tomlkit.parse(f"n = {row['n']}")["n"]), "decoder": list_imported()}


class Model(sortedcontainers.SortedList):
    def __call__(self, row):
        return row | {"model": list_imported()}


@pytest.fixture
def decoded(peer):
    return from_items({"n": list(range(20))}, tasks=2, peer=peer).map(decode, parallel=True)


def test_each_step_imports_only_its_own_libraries(decoded):
    rows = decoded.map(per_process(Model), gpus=1, parallel=True)
    expected = {"decoder": "tomlkit", "model": "sortedcontainers"}
    assert list(rows.collect()) == [{"n": n} | expected for n in range(20)]


def test_a_step_may_call_the_function_of_another_step(decoded):
    rows = decoded.map(lambda row: Model()(decode(row)), gpus=1, parallel=True)
    assert {row["model"] for row in rows.collect()} == {"sortedcontainers tomlkit"}


def test_an_error_about_types_names_the_function_of_an_earlier_step(decoded):
    rows = decoded.map(per_process(Model), gpus=1, parallel=True).select("absent")
    with pytest.raises(Exception, match="absent") as caught:
        rows.collect()
    assert "Namespace" not in str(caught.value)


def test_a_job_reports_how_long_its_gpu_has_waited(peer, decoded):
    decoded.map(lambda row: time.sleep(0.01) or row, gpus=1, parallel=True).collect()
    cluster = connect(peer)
    assert "for its input" in cluster.timeline(cluster.jobs().jobs[0].name).waiting


class ReusesItsBuffer:
    def __init__(self):
        self._vectors = np.zeros((10, 500), "f4")

    def __call__(self, batch):
        assert threading.current_thread() is threading.main_thread()
        self._vectors[:] = batch["n"][:, None]
        batch["n"] *= 2
        return {"n": batch["n"], "vector": self._vectors}


@pytest.fixture
def numbers(peer):
    return from_items({"n": list(range(2000))}, tasks=1, peer=peer)


ON_GPU = {"rows": 10, "task_rows": 500, "format": "numpy", "gpus": 1, "parallel": True}


def test_a_result_is_stored_as_it_was_although_the_next_call_changes_it(numbers):
    rows = numbers.map_batches(per_process(ReusesItsBuffer), **ON_GPU)
    found = [(row["n"], row["vector"][-1]) for row in rows.collect()]
    assert found == [(2 * n, n) for n in range(2000)]
    assert [row["n"] for row in rows.take(3)] == [0, 2, 4]


def test_a_call_may_fail_while_the_next_batch_is_read(numbers):
    rows = numbers.map_batches(lambda batch: [1 // int(n - 777) for n in batch["n"]], **ON_GPU)
    with pytest.raises(ZeroDivisionError, match="at row 771"):
        rows.collect()
    assert len(list(rows.collect(max_bad_records=1))) == 1999


def test_a_task_before_a_gpu_step_may_have_no_rows(peer):
    rows = from_items({"n": [0, 1, 2]}, tasks=3, peer=peer).filter("n = 1")
    assert list(rows.map_batches(lambda batch: batch, gpus=1, parallel=True).collect()) == [
        {"n": 1}
    ]
