"""What the daemon does before and after its node runs."""

import asyncio
import socket
import subprocess
import sys

import pytest

from peerdisco.config import LOOPBACK, NodeConfig
from peerdisco.errors import ConfigurationError
from peerdisco.host.free_ports import free_ports
from peerdisco.host.hardware import own_address
from peerdisco.host.machine import host_machine
from peerdisco.node.joining.seed_joiner import ROSTER_PATH, SEEDS_PATH, Seeds
from peerdisco.node.node import run_node
from peerdisco.node.startup.daemon import Options, _wait_for_network
from peerdisco.node.startup.invitation import Invitation
from peerdisco.node.startup.startup import choose_capacity
from peerdisco_common.codec import encode
from peerdisco_common.codec import encode as encode_gossip
from peerdisco_gossip.messages import MemberList, Row

ELSEWHERE, HERE = ("10.0.0.1", 8990), ("127.0.0.1", 8990)


@pytest.fixture
def machine(tmp_path):
    with host_machine(tmp_path) as machine:
        yield machine


def roster(host):
    return encode_gossip(MemberList("a" * 32, (Row("b" * 32, 1, 0, 1, host, 8990),)))


@pytest.mark.ci
@pytest.mark.parametrize(
    ("path", "data", "options", "waits"),
    [
        (SEEDS_PATH, encode(Seeds((HERE, ELSEWHERE))), Options(), True),
        (ROSTER_PATH, roster("10.0.0.1"), Options(listen="0.0.0.0:1"), True),
        (ROSTER_PATH, roster("10.0.0.1"), Options(listen="127.0.0.1"), False),
        (ROSTER_PATH, roster("10.0.0.1"), Options(advertise="10.0.0.2"), False),
        (ROSTER_PATH, roster("127.0.0.1"), Options(), False),
        (ROSTER_PATH, b"damaged", Options(), False),
        ("identity/else", b"", Options(), False),
    ],
)
async def test_a_node_with_remote_peers_waits_for_the_network(
    machine, monkeypatch, path, data, options, waits
):
    """Otherwise a machine that boots fast would announce a loopback address."""
    outward = ["127.0.0.1"]
    monkeypatch.setattr(own_address, "outward_host", lambda _: outward[-1])
    monkeypatch.setattr(own_address, "ROUTE_INTERVAL_S", 0.001)
    await machine.disk.write(path, data)
    starting = asyncio.ensure_future(
        _wait_for_network(machine, options, Invitation(None, None, ()))
    )
    await asyncio.wait([starting], timeout=0.1 if waits else 5)
    assert starting.done() is not waits
    outward.append("10.0.0.2")
    async with asyncio.timeout(5):
        await starting


@pytest.mark.ci
async def test_a_client_port_taken_during_the_start_is_a_one_line_error(machine):
    """A node may wait long for its cluster between checking its ports and serving clients."""
    peer_port, http_port = free_ports(LOOPBACK, 2)
    config = NodeConfig(
        "late", (LOOPBACK, peer_port), LOOPBACK, peer_port, http_port=http_port, local=True
    )
    with socket.socket() as other:
        other.bind((LOOPBACK, http_port))
        other.listen()
        told = rf"cannot listen on {LOOPBACK}:{http_port} .*in use.*--http"
        with pytest.raises(ConfigurationError, match=told):
            await run_node(machine, config)


def test_a_stop_has_a_time_limit_and_exits_with_0():
    """Service managers treat any other status as a failure."""
    program = """
import asyncio, os, signal
from peerdisco.node.startup import daemon
daemon.set_up_logging("info")
daemon.STOP_TIMEOUT_S = 0.1

async def hang():
    daemon._StopSignals(lambda: None)
    os.kill(os.getpid(), signal.SIGTERM)
    await asyncio.sleep(60)

asyncio.run(hang())
"""
    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, timeout=30, check=False
    )
    assert 0 == done.returncode
    assert b"ERROR   - peerdisco.node.startup.daemon stop_cut_short" in done.stderr


@pytest.mark.ci
def test_a_node_keeps_its_capacity_until_another_is_given(tmp_path):
    given = [None, 4, None, 2, None]
    assert [choose_capacity(tmp_path, capacity) for capacity in given] == [1, 4, 4, 2, 2]
