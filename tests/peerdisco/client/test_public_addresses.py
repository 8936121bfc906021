"""Tokens for machines outside the nodes' network. `tests/deploy/test_first_attempt.py` uses NAT."""

from types import SimpleNamespace

import pytest

from peerdisco.client.errors import Refused
from peerdisco.client.target import BadPeer, parse_target
from peerdisco.client.tokens import Tokens
from peerdisco.client.transport.session import PEERS_MAX, Session
from peerdisco_common.rest.messages import ClientString, MemberState

pytestmark = pytest.mark.quick

GRANT = f"pdc1.{'a' * 24}.grant"


class Node:
    """Stands in for a session with a node that issues this client string."""

    def __init__(self, client=f"{GRANT}@10.0.0.1:7000,10.0.0.2:7000"):
        self.target = parse_target(client)
        self.addresses = self.target.addresses
        self.issued = 0
        self._client = client

    def call(self, *_, **__):
        self.issued += 1
        return ClientString(client=self._client)


@pytest.mark.parametrize(
    ("addresses", "expected"),
    [
        ((), "10.0.0.1:7000,10.0.0.2:7000"),
        (["a.example, b.example:443", "[fd00::1]"], "a.example:7000,b.example:443,[fd00::1]:7000"),
        ("a.example,a.example", "a.example:7000"),
    ],
)
def test_the_given_addresses_replace_the_nodes_own(addresses, expected):
    assert f"{GRANT}@{expected}" == Tokens(Node()).create(addresses=addresses).client


@pytest.mark.parametrize(
    "address", ["", "a,", "ada@a", "https://a", "a:0", "10.0.0.0/24", ",".join("abcdefghi")]
)
def test_an_invalid_address_creates_no_token(address):
    node = Node()
    with pytest.raises(BadPeer, match="address"):
        Tokens(node).create(addresses=[address])
    assert 0 == node.issued


def test_a_node_on_loopback_has_no_public_address():
    with pytest.raises(Refused, match="restart the node with --http"):
        Tokens(Node("127.0.0.1:8989")).create(addresses=["a.example"])


def test_a_large_cluster_does_not_displace_the_public_addresses(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    session = Session(parse_target(f"{GRANT}@a.example,10.0.0.1,b.example"))
    members = [
        SimpleNamespace(http=f"10.0.0.{number}:8989", state=MemberState.ALIVE, ephemeral=False)
        for number in range(1, 2 * PEERS_MAX)
    ]
    session._update_addresses(("a.example", 8989), SimpleNamespace(members=members))
    assert ["a.example", "b.example", "10.0.0.1"] == [host for host, _ in session.addresses[:3]]
