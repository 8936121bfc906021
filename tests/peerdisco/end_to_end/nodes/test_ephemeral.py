"""The options of an ephemeral node, on real daemons."""

import pytest

from peerdisco.demo.nodes import join_token_of


def test_a_node_is_listed_as_ephemeral_and_one_that_is_idle_ends(nodes, peerdisco, until):
    lasting = nodes("lasting")
    token = join_token_of(lasting)
    idle = nodes("idle", "--exit-when-idle", "1s", join=token, wait=False)
    nodes("spot", "--exit-after", "4h", join=token)
    assert 0 == idle.process.wait(120)

    def states():
        lines = peerdisco("nodes", peer=lasting.http).stdout.splitlines()
        return [line.split("\t")[:2] for line in lines]

    expected = [["lasting", "alive"], ["spot", "alive, ephemeral"]]
    until(lambda: expected == states(), "only the living nodes are listed")


@pytest.mark.parametrize("value", ["0s", "5"])
def test_exit_after_refuses_zero_and_unitless_durations(peerdisco, tmp_path, value):
    refused = peerdisco("--data", str(tmp_path / "new"), "--exit-after", value, code=2)
    assert "duration" in refused.stderr
    assert not (tmp_path / "new").exists()
