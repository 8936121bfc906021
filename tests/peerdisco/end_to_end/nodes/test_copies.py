"""Two daemons with one identity: a data directory was copied while its node ran."""

import shutil
import time

import pytest

from peerdisco.demo.nodes import join_token_of
from peerdisco_gossip.duplicates import KNOWN_S


@pytest.mark.slow
def test_the_copy_stops_and_the_cluster_keeps_the_original(nodes, peerdisco, until):
    first = nodes("first")
    original = nodes("original", join=join_token_of(first))
    third = nodes("third", join=join_token_of(first))

    def is_whole():
        members = peerdisco.json("nodes", peer=third.http)
        alive = {each["name"]: each["address"] for each in members if each["state"] == "alive"}
        return len(alive) == 3 and alive["original"].endswith(f":{original.peer_port}")

    until(is_whole, "three nodes")
    time.sleep(KNOWN_S)  # until then it is a newcomer itself
    shutil.copytree(original.root, nodes.root / "copy")
    copy = nodes("copy", wait=False)
    assert copy.process is not None
    assert original.process is not None
    assert copy.process.wait(30) == 78
    last = copy.tail().splitlines()[-1]
    assert f":{original.peer_port} runs with a copy of this node's data directory" in last
    assert "start this one with a new --data directory" in last
    until(is_whole, "the original is believed again")
    assert original.process.poll() is None
