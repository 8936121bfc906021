"""A client announces its token's expiry, and avoids a node whose clock is ahead."""

import threading
import time
from dataclasses import replace
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest
from click.testing import CliRunner

from peerdisco import Refused
from peerdisco.cli.start import peerdisco as command_line
from peerdisco.client import Cluster
from peerdisco.client.target import parse_target
from peerdisco.client.transport.session import Session
from peerdisco.security.tokens import JOIN_PREFIX, BadToken, parse_token

pytestmark = pytest.mark.ci

DAY_S = 86400


class NextYear(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response_only(401)
        self.send_header("Date", self.date_time_string(time.time() + 365 * DAY_S))
        self.end_headers()


@pytest.fixture
def ahead():
    with HTTPServer(("127.0.0.1", 0), NextYear) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield f"127.0.0.1:{server.server_port}"
        server.shutdown()
        thread.join()


def client(node, days, addresses=None):
    token, _ = node.node.access.issue("client", days * DAY_S)
    return Cluster(Session(replace(parse_target(addresses or node.address), token=token)))


@pytest.mark.parametrize(("days", "warnings"), [(8, 0), (6, 1)])
def test_a_client_warns_once_during_the_last_week(whole_node, capsys, days, warnings):
    cluster = client(whole_node, days)
    cluster.members()
    cluster.status()
    assert capsys.readouterr().err.count("your token expires at") == warnings


def test_only_a_valid_token_is_offered_to_another_node(whole_node, ahead):
    both = f"{ahead},{whole_node.address}"
    assert client(whole_node, 30, both).members()
    with pytest.raises(Refused, match="by a node whose clock shows"):
        client(whole_node, 30, ahead).members()
    with pytest.raises(Refused, match=r"has expired at .* Create a new"):
        client(whole_node, -1, both).members()


def test_a_script_can_ask_for_only_the_join_token(whole_node):
    words = ["token", "join", "--token-only", "--peer", whole_node.address]
    (token,) = CliRunner().invoke(command_line, words).stdout.split()
    assert parse_token(token, JOIN_PREFIX)
    with pytest.raises(BadToken, match="--token-only"):
        parse_token("0.0.0.0:8989", JOIN_PREFIX)
