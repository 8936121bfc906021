"""The versions of tags in a cluster with a node of release 0.5.0."""

import time

import pytest

from peerdisco import DDFS
from peerdisco.client.errors import NotFound, Refused
from peerdisco.demo.nodes import join_token_of
from tests.released.nodes import ROOT, Node

pytestmark = pytest.mark.slow


def eventually(holds):
    for _ in range(300):
        if holds():
            return
        time.sleep(0.1)
    raise AssertionError("the condition never held")


def test_versions_are_kept_once_every_node_is_upgraded(source_of, tmp_path):
    released = source_of("0.5.0")
    old, new = (Node(tmp_path, name, ("--slots", "1")) for name in ("old", "new"))
    try:
        old.run(released)
        old.wait_ready()
        DDFS(old.http).put("a", ["raw://first"])
        with pytest.raises(Refused, match="has no versions of tags"):
            DDFS(old.http).get("a", version=1)
        new.run(ROOT, join_token_of(old))
        new.wait_ready(2)
        files = DDFS(new.http)
        files.put("a", ["raw://mixed"])
        assert DDFS(old.http).urls("a") == [["raw://mixed"]]
        with pytest.raises(NotFound, match="once every node runs"):
            files.revert("a")

        def keeps_versions():
            files.put("probe", [])
            return sum(event.readable for event in files.history("probe").events) > 1

        old.run(ROOT)
        old.wait_ready(2)
        eventually(keeps_versions)
        files.put("a", ["raw://mistake"])
        files.revert("a")
        assert files.urls("a") == [["raw://mixed"]]
    finally:
        old.stop()
        new.stop()
