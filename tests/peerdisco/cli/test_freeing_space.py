"""The commands with which an operator empties full disks."""

import json
import os
import time

import pytest
from click.testing import CliRunner

import peerdisco
from peerdisco.cli.start import peerdisco as command_line
from peerdisco_dht.capacity import space
from tests.peerdisco.end_to_end.conftest import wait_until

pytestmark = pytest.mark.ci


@pytest.fixture
def ddfs(nodes):
    return lambda *words: CliRunner().invoke(
        command_line, ["ddfs", *map(str, words), "--peer", nodes[0].address]
    )


def test_a_deleted_tag_is_freed_once_it_is_neither_restorable_nor_read(ddfs, nodes, tmp_path):
    def wait_for_gate(line, _params):
        (tmp_path / "began").touch()
        while not (tmp_path / "gate").exists():
            time.sleep(0.02)
        yield line, 1

    def count_freed():
        tallies = json.loads(ddfs("gc", "--now", "--json").stdout)["tallies"]
        return sum(tally["copies"] for tally in tallies if tally["verdict"] == "remove")

    (tmp_path / "text").write_text(os.urandom(8).hex())
    ddfs("chunk", "mistake", tmp_path / "text")
    job = peerdisco.Job(peer=nodes[0].address).run(input=["tag://mistake"], map=wait_for_gate)
    try:
        wait_until((tmp_path / "began").exists, "the task")
        ddfs("rm", "mistake")
        assert "the deleted tag mistake keeps 1 blob until" in ddfs("gc", "--now").output
        ddfs("rm", "--now", "mistake")
        assert f"still used by job {job.name}" in ddfs("gc", "--now").output
    finally:
        (tmp_path / "gate").touch()
    job.wait()
    wait_until(count_freed, "the deletion")
    job.purge()
    assert ddfs("gc", "--now", "--dry-run").exit_code == 2


def test_a_refused_upload_names_the_full_disks(ddfs, nodes, tmp_path, monkeypatch):
    (tmp_path / "file").write_bytes(os.urandom(100))
    monkeypatch.setattr(space, "AGE_S", 0)
    with monkeypatch.context() as patch:
        patch.setattr(space, "state_of", lambda *_: space.SpaceState.READ_ONLY)
        for node in nodes:
            node.do(node.node.storage.health.space)
        refused = ddfs("push", "tonight", tmp_path / "file")
    for node in nodes:
        node.do(node.node.storage.health.space)
    assert all(f"{node.node.config.name} (" in refused.output for node in nodes)
    assert "gc --now" in refused.output
