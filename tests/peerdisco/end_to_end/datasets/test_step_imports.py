"""A process of a query imports the libraries of its own step, and not those of other steps."""

import sys
import time

import pytest
import sortedcontainers

pytest.importorskip("duckdb")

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
