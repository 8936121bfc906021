"""Whom a node answers without a token, on which port."""

from contextlib import asynccontextmanager, suppress
from dataclasses import replace

import aiohttp
import pytest

from peerdisco.config import DiscoClients
from peerdisco.host.free_ports import free_ports
from peerdisco.node.access.client_access import ClientAccess, open_to_network
from peerdisco.node.api.client_ports import serve_client_ports
from peerdisco.node.startup.daemon import Options, _build_config
from peerdisco.node.startup.invitation import Invitation
from peerdisco.node.status.facts import FACTS_KEY, NodeFacts
from peerdisco_common.codec import encode
from peerdisco_gossip import Member, MemberState

pytestmark = pytest.mark.ci

NETWORK = "127.0.0.2"
"""Stands for an address at which other machines reach this one."""


@asynccontextmanager
async def ports(whole_node, disco_clients):
    """Both ports of a node with that setting; yields their number."""
    node = whole_node.node
    (port,) = free_ports("127.0.0.1", 1)
    config = replace(
        node.config,
        http_port=port,
        listen_host=None,
        advertise=(NETWORK, 1),
        disco_clients=disco_clients,
        trusts_local_users=False,
    )
    access = ClientAccess(node.machine, config, node.identity.secret, node.access.tokens)
    listening = serve_client_ports(node.api, config, [NETWORK], access, None)
    whole_node.do(listening.__aenter__)
    try:
        yield port
    finally:
        whole_node.do(listening.__aexit__, None, None, None)


async def statuses(port, *paths):
    """The status of each path on the network; None where nobody listens."""
    found = []
    async with aiohttp.ClientSession(f"http://{NETWORK}:{port}") as client:
        for path in paths:
            found.append(None)
            with suppress(aiohttp.ClientConnectionError):
                async with client.get(path) as answer:
                    found[-1] = answer.status
    return found


async def test_a_trusted_network_can_reach_only_discos_api(whole_node):
    async with ports(whole_node, DiscoClients.TRUSTED_NETWORK) as port:
        paths = ("/disco/ctrl/joblist", "/ddfs/tags", "/api/v1/status", "/", "/api/v1/jobs")
        assert [200, 200, 404, 404, 404] == await statuses(port, *paths)
        async with aiohttp.ClientSession(f"http://{NETWORK}:{port}") as client:
            for headers in ({"Origin": "http://evil.example"}, {"Host": "evil.example"}):
                async with client.post("/disco/job/new", data=b"", headers=headers) as answer:
                    assert answer.status == 403
            for path in ("/disco/ctrl/joblist", "/ddfs/tags", "/ddfs/tag/missing"):
                async with client.get(path, headers={"User-Agent": "Mozilla/5.0"}) as answer:
                    assert answer.status == 403


async def test_the_port_for_disco_clients_is_closed_by_default(whole_node):
    async with ports(whole_node, DiscoClients.LOCAL) as port:
        assert [None] == await statuses(port, "/disco/ctrl/joblist")


def test_the_status_names_the_nodes_that_trust_the_network():
    facts = NodeFacts(name="ada", trusts_network=True)
    member = Member("1", ("10.0.0.1", 8990), MemberState.ALIVE, 1, 0, {FACTS_KEY: encode(facts)})
    (notice,) = open_to_network([member])
    assert "--disco-clients trusted-network): ada" in notice
    assert () == open_to_network([])


def test_trusted_network_requires_the_client_port_on_loopback(tmp_path):
    options = Options(data=tmp_path, http="0.0.0.0:9000", disco_clients="trusted-network")
    with pytest.raises(Exception, match="leave --http on"):
        _build_config(tmp_path, options, Invitation(None, None, ()))
