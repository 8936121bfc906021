"""A client announces its token's expiry, and avoids a node whose clock is wrong."""

import ssl
import threading
import time
from dataclasses import replace
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest
from aiohttp.test_utils import make_mocked_request
from click.testing import CliRunner

from peerdisco import Refused
from peerdisco.cli.start import peerdisco as command_line
from peerdisco.client import Cluster
from peerdisco.client.errors import NoCluster, Unavailable
from peerdisco.client.target import parse_target
from peerdisco.client.transport import expiry
from peerdisco.client.transport.session import Session
from peerdisco.security.tokens import JOIN_PREFIX, BadToken, parse_token
from peerdisco_common.rest.errors import Unauthorized
from peerdisco_webui.http.security import Access, Guard

pytestmark = pytest.mark.ci

DAY_S = 86400


class WrongClock(BaseHTTPRequestHandler):
    status = 401
    years = 1

    def do_GET(self):
        self.send_response_only(self.status)
        self.send_header("Date", self.date_time_string(time.time() + self.years * 365 * DAY_S))
        self.end_headers()


@pytest.fixture
def skewed():
    with HTTPServer(("127.0.0.1", 0), WrongClock) as server:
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


def test_only_a_valid_token_is_offered_to_another_node(whole_node, skewed):
    both = f"{skewed},{whole_node.address}"
    assert client(whole_node, 30, both).members()
    with pytest.raises(Refused, match="and the node's clock shows"):
        client(whole_node, 30, skewed).members()
    with pytest.raises(Refused, match=r"has expired: .* Create a new"):
        client(whole_node, -1, both).members()


def test_a_script_can_ask_for_only_the_join_token(whole_node):
    words = ["token", "join", "--token-only", "--peer", whole_node.address]
    (token,) = CliRunner().invoke(command_line, words).stdout.split()
    assert parse_token(token, JOIN_PREFIX)
    with pytest.raises(BadToken, match="--token-only"):
        parse_token("0.0.0.0:8989", JOIN_PREFIX)


def test_other_processes_repeat_the_warning_only_later(whole_node, tmp_path, capsys, monkeypatch):
    def warns(token):
        expiry._warn_once.cache_clear()
        expiry.warn_of_expiry(token, tmp_path / "cache")
        return bool(capsys.readouterr().err)

    first, second = (whole_node.node.access.issue("client", n * DAY_S)[0] for n in (1, 2))
    assert [warns(first), warns(first), warns(second)] == [True, False, True]
    monkeypatch.setattr(expiry, "REMINDER_S", 0)
    assert warns(second)


def test_a_node_that_is_years_behind_is_the_last_resort(whole_node, skewed, monkeypatch):
    monkeypatch.setattr(WrongClock, "years", -50)
    monkeypatch.setattr(WrongClock, "status", 200)
    assert client(whole_node, 30, f"{skewed},{whole_node.address}").members()
    monkeypatch.setattr(WrongClock, "status", 503)
    with pytest.raises(Unavailable, match="the node's clock shows"):
        Cluster(Session(parse_target(skewed), retry_timeout_s=0)).members()


def test_a_certificate_from_the_future_blames_this_clock(skewed, monkeypatch):
    def refuse(*_):
        error = ssl.SSLCertVerificationError("certificate is not yet valid")
        error.verify_code = 9
        raise error

    monkeypatch.setattr(Session, "_attempt", refuse)
    with pytest.raises(NoCluster, match="this machine's clock shows"):
        Cluster(Session(parse_target(skewed), retry_timeout_s=0)).members()


def test_only_the_bearer_of_an_authentic_token_learns_that_it_has_expired(whole_node):
    access = whole_node.node.access
    guard = Guard((), replace(access.policy(), trusts=lambda _: False), lambda _: False)
    token, _ = access.issue("client", -DAY_S)
    for offered in (token, token[:-8] + "A" * 8):
        headers = {"Host": "localhost", "Authorization": f"Bearer {offered}"}
        with pytest.raises(Unauthorized) as error:
            whole_node.do(guard.admit, make_mocked_request("GET", "/", headers), Access.READ)
        assert ("expired" in str(error.value)) == (offered == token)
