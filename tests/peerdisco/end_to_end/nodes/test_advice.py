"""The steps that a stopped node prints work if its data directory is a mount point."""

import os
import re
import shlex
import subprocess
from contextlib import ExitStack
from io import BytesIO

import pytest

from peerdisco import DDFS
from peerdisco.demo.nodes import join_token_of
from peerdisco.errors import MustRejoin
from peerdisco.node.recovery.advice import advise_rejoining
from tests.peerdisco.end_to_end.conftest import wait_until

pytestmark = pytest.mark.slow


@pytest.fixture
def mount(nodes):
    """Runs `mount` with a mount point as the last argument, and unmounts it at the end."""
    with ExitStack() as unmounting:

        def mount(*arguments):
            arguments[-1].mkdir(mode=0o700, exist_ok=True)
            if os.geteuid() != 0 or subprocess.call(["mount", *map(str, arguments)]):
                pytest.skip("needs the right to mount")
            unmounting.callback(subprocess.call, ["umount", "--lazy", arguments[-1]])

        yield mount
        nodes.stop()


def mount_disk(mount, folder):
    mount("-t", "tmpfs", "-o", "size=1g,mode=700", "tmpfs", folder)


@pytest.fixture
def three(nodes, mount, peerdisco):
    """Three nodes, of which the last has a disk of its own."""
    first = nodes("a")
    mount_disk(mount, nodes.root / "c")
    started = [first, *(nodes(name, join=join_token_of(first)) for name in "bc")]
    await_safety(peerdisco, first)
    return started


def await_safety(peerdisco, node):
    def is_safe():
        status = peerdisco("status", peer=node.http, code=None).stdout
        return "3 nodes alive; can lose 1" in status

    wait_until(is_safe, "three nodes are safe")


def read_advice(node):
    """Wait until a node has exited, and return its last message with the commands in it."""
    node.process.wait(60)
    advice = node.log.read_text().rpartition("starting version=")[2]
    return advice, re.findall(r"^ {7}(\S.*)$", advice, re.MULTILINE)


def follow(commands, peerdisco, other):
    """Run printed commands, and return the join token if one of them prints it."""
    token = None
    for command in commands:
        program, *arguments = shlex.split(command)
        if program != "peerdisco":
            subprocess.run(["sh", "-c", command], check=True)
        elif arguments[0] == "recover":
            peerdisco(*arguments, "--yes", peer=other.http)
        else:
            token = join_token_of(other)
    return token


def test_a_damaged_node_rejoins_and_keeps_its_old_data(three, peerdisco, connect_to):
    first, _, last = three
    DDFS(connect_to(first)).push("kept", [(BytesIO(b"rows"), "rows")])
    for aside in ("previous-node", "previous-node-2"):
        last.stop()
        (last.root / "metadata/log.sqlite").write_bytes(b"scribble " * 1000)
        last.start()
        _, commands = read_advice(last)
        last.start(follow(commands, peerdisco, first))
        await_safety(peerdisco, first)
        assert (last.root / aside / "metadata/log.sqlite").read_bytes().startswith(b"scribble")
    assert [file.read() for file in DDFS(connect_to(last)).pull("kept")] == [b"rows"]


def test_a_node_with_a_replaced_disk_rejoins_its_cluster(three, mount, peerdisco, connect_to):
    first, _, last = three
    last.stop()
    subprocess.run(["mount", "-o", "remount,ro", last.root], check=True)
    last.start()
    advice, commands = read_advice(last)
    assert "If you must replace the disk" in advice
    mount_disk(mount, last.root)
    last.start(follow(commands, peerdisco, first))
    await_safety(peerdisco, first)
    assert connect_to(last).status().facts.cluster == connect_to(first).status().facts.cluster


def test_a_restart_suffices_after_a_late_mount(three, mount, nodes, peerdisco, connect_to):
    first, _, last = three
    own_id = connect_to(last).status().facts.node
    last.stop()
    mount("--bind", last.root, nodes.root / "late")
    mount_disk(mount, last.root)  # This stands in for the empty mount point.
    last.start(join_token_of(first))
    last.wait_ready()
    mount("--bind", nodes.root / "late", last.root)
    advice, commands = read_advice(last)
    assert "just start the node again" in advice
    last.start()
    last.wait_ready()
    follow(commands[:1], peerdisco, first)
    await_safety(peerdisco, first)
    assert connect_to(last).status().facts.node == own_id


def test_a_bind_mount_is_not_renamed(mount, tmp_path):
    (tmp_path / "disk").mkdir()
    mount("--bind", tmp_path / "disk", root := tmp_path / "my data")
    advice = advise_rejoining(MustRejoin("lost"), root, "a", join_file=None, has_secret_file=True)
    assert "previous-node" in advice


def test_lost_files_are_listed_as_soon_as_they_are_deleted(nodes, peerdisco, connect_to):
    node = nodes("single")
    DDFS(connect_to(node)).push("orders", [(BytesIO(os.urandom(1 << 20)), "orders")])
    (file,) = node.root.glob("dht/blobs/*/*")
    file.unlink()
    assert "orders" in peerdisco("ddfs", "ls", "--lost", peer=node.http).stdout
