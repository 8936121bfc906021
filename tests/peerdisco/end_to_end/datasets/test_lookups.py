"""Lookups on real nodes: with a read-only token, after a node's death, and after a collection."""

from concurrent.futures import ThreadPoolExecutor

import pytest

pytest.importorskip("duckdb")

from peerdisco import DDFS, Lookup, NotFound, Refused, from_items
from peerdisco_common.urls import blob_id
from tests.peerdisco.end_to_end.conftest import forked_daemons

TAG = "tag://squares"


def write_squares(cluster, offset=0):
    rows = from_items({"n": list(range(2000))}, peer=cluster)
    squares = rows.with_columns(square=f"n * n + {offset}").sort("n")
    return squares.write(TAG, row_group_rows=50)


def test_lookups_with_a_read_only_token_survive_the_death_of_their_node(
    tmp_path, connect_to, peerdisco
):
    with forked_daemons(tmp_path, 3) as nodes:
        write_squares(connect_to(nodes[0]))
        token = peerdisco("token", "create", "--read-only", peer=nodes[0].http).stdout.strip()
        with pytest.raises(Refused, match="read-only"):
            DDFS(token).delete(TAG)
        lookup = Lookup(TAG, "n", peer=token)

        def look(n):
            if n == 500:
                nodes[0].kill()
            return lookup.get(n)

        keys = range(0, 2000, 10)
        with ThreadPoolExecutor(4) as pool:
            assert list(pool.map(look, keys)) == [[{"n": n, "square": n * n}] for n in keys]
        assert not lookup.refresh()


def test_a_collected_version_is_an_error_until_the_lookup_is_refreshed(
    nodes, connect_to, peerdisco, until
):
    node = nodes("alone")
    cluster = connect_to(node)
    job = write_squares(cluster)
    lookup = Lookup(TAG, "n", peer=cluster)
    blob = DDFS(cluster).urls(TAG)[0][0]
    write_squares(cluster, offset=1)
    assert lookup.get(3) == [{"n": 3, "square": 9}]
    cluster.purge(job.name)
    DDFS(cluster).drop_versions(TAG)

    def is_collected():
        peerdisco("ddfs", "gc", "--now", peer=node.http)
        return not cluster.has_blob(blob_id(blob))

    until(is_collected, "the first version is collected")
    with pytest.raises(NotFound, match=rf"version {lookup.version} of {TAG} is no longer.*refresh"):
        lookup.get(3)
    assert lookup.refresh()
    assert lookup.get(3) == [{"n": 3, "square": 10}]
