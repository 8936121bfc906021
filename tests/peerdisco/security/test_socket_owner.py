"""Whose a connection within this machine is."""

import contextlib
import os
import socket
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from peerdisco.security.socket_owner import SocketOwners, kernel_reports_users
from peerdisco_common.addresses import Address
from tests.peerdisco.users import NOBODY, as_user, needs_root

pytestmark = [
    pytest.mark.ci,
    pytest.mark.skipif(
        sys.platform != "linux",
        reason="the kernel of this machine does not say whose a connection is",
    ),
]
HOST = "127.0.0.1"


class Pair:
    """Both ends of a connection to a server of this process."""

    def __init__(self, client, served):
        self.client, self.served = client, served
        self.addresses: tuple[Address, Address] = served.getpeername()[:2], served.getsockname()[:2]

    @property
    def is_own(self):
        with contextlib.closing(SocketOwners()) as neighbours:
            return neighbours.from_own_user(*self.addresses)


Connect = Callable[..., Pair]


@pytest.fixture
def connect():
    """Connects to that address of a listener, as that user and from that address."""
    with contextlib.ExitStack() as stack:

        def connect(listener, target=HOST, *, user=0, source=""):
            with as_user(user) if user else contextlib.nullcontext():
                client = socket.socket(socket.AF_INET6 if ":" in target else socket.AF_INET)
            stack.enter_context(client)
            if source:
                client.bind((source, 0))
            client.connect((target, listener.getsockname()[1]))
            return Pair(client, stack.enter_context(listener.accept()[0]))

        yield connect


@pytest.fixture
def listener():
    with socket.create_server((HOST, 0)) as listener:
        yield listener


def test_a_connection_from_the_same_user_is_trusted(connect, listener):
    with contextlib.closing(SocketOwners()) as neighbours:
        assert kernel_reports_users(neighbours.from_own_user)
    assert connect(listener).is_own
    assert connect(listener, source="127.0.0.9").is_own


@needs_root
def test_only_the_own_user_and_root_are_trusted(connect, listener, monkeypatch):
    pairs = {user: connect(listener, user=user) for user in (0, 1000, 1001, NOBODY)}
    assert [0] == [user for user, pair in pairs.items() if pair.is_own]
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    assert [0, 1000] == [user for user, pair in pairs.items() if pair.is_own]


@needs_root
def test_the_owner_of_an_ipv4_mapped_connection_is_identified(connect, listener):
    if not socket.has_dualstack_ipv6():
        pytest.skip("this machine has no IPv6")
    mapped = f"::ffff:{HOST}"
    assert connect(listener, mapped).is_own
    with socket.create_server(("::", 0), family=socket.AF_INET6, dualstack_ipv6=True) as both:
        for target in (HOST, mapped, "::1"):
            assert connect(both, target).is_own, target
            assert not connect(both, target, user=NOBODY).is_own, target


def test_a_closed_connection_has_no_owner(connect, listener):
    """Also where another program listens at its client's port by now."""
    pair = connect(listener, source=HOST)  # an unbound client may share its port with others
    port = pair.client.getsockname()[1]
    pair.client.close()
    assert not pair.is_own
    pair.served.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, b"\1\0\0\0\0\0\0\0")
    pair.served.close()  # by a reset, so that the port is free at once
    with socket.create_server((HOST, port)):
        assert not pair.is_own


def test_unmapped_users_are_not_trusted():
    """In a user namespace all of them share one, perhaps with the node."""
    program = (
        "import os; "
        "from peerdisco.security.socket_owner import SocketOwners, kernel_reports_users; "
        "print(os.geteuid(), kernel_reports_users(SocketOwners().from_own_user))"
    )
    command = ["unshare", "--user", sys.executable, "-c", program]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if "unshare" in done.stderr:
        pytest.skip(f"this machine makes no user namespaces: {done.stderr.strip()}")
    overflow = Path("/proc/sys/kernel/overflowuid").read_text().strip()
    assert f"{overflow} False\n" == done.stdout, done.stderr
