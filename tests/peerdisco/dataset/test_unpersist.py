"""`unpersist` frees the disks, and never leaves a dataset with wrong rows."""

import pytest

pytest.importorskip("duckdb")

from peerdisco import BadQuery, from_items, query

pytestmark = pytest.mark.ci

ROWS = 20_000


@pytest.fixture(autouse=True)
def _cluster(nodes, monkeypatch):
    monkeypatch.setenv("PEERDISCO", nodes[0].address)


def test_a_loop_keeps_only_its_last_round_on_the_disks(nodes):
    def count_large_blobs():
        files = (path for node in nodes for path in node.directory.glob("dht/blobs/**/*"))
        return len({path.name for path in files if path.stat().st_size > 10 * ROWS})

    before = count_large_blobs()
    numbers = from_items([ROWS]).select(n="unnest(range(value))")
    current = numbers.select(text="md5(n::varchar)").persist()
    for _ in range(3):
        previous = current
        current = previous.select(text="md5(text)").persist()
        assert current.count() == ROWS
        assert count_large_blobs() == before + 2
        previous.unpersist()
        assert count_large_blobs() == before + 1


@pytest.mark.parametrize("options", [{}, {"runner": "inline"}], ids=["nodes", "inline"])
def test_only_queries_that_need_the_deleted_rows_fail(options):
    stored = from_items([1, 2, 3], tasks=1).persist(**options)
    same_bytes = stored.persist(**options)
    derived = [stored.filter("value > 1"), stored.sample(0.5), query("from t limit 1", t=stored)]
    for dataset in (from_items([1]), *derived):
        with pytest.raises(BadQuery, match="no stored rows of its own"):
            dataset.unpersist()
    stored.unpersist()
    stored.unpersist()
    for dataset in (stored, *derived):
        with pytest.raises(BadQuery, match=r"unpersist\(\) has deleted"):
            dataset.collect(**options)
    assert list(same_bytes.collect(**options)) == [1, 2, 3]
