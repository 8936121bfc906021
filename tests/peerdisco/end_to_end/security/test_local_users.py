"""Other users of a node's machine need a token; its own user does not."""

from __future__ import annotations

import base64
import http.client
import os
import sys
import tarfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from peerdisco import Job, result_iterator
from peerdisco.client import Cluster
from peerdisco.client.errors import Refused
from peerdisco.client.resolve import is_node
from peerdisco.client.target import parse_target
from peerdisco.client.transport.session import Session
from peerdisco.demo.nodes import DaemonProcess, join_token_of
from peerdisco.errors import PeerdiscoError
from peerdisco.node.startup.embedded import start_temporary
from peerdisco_common.addresses import Address
from tests.peerdisco.end_to_end.conftest import ForkedDaemon, forked_daemons
from tests.peerdisco.users import NOBODY, connecting_as, needs_root
from tests.released.nodes import RELEASE, NoHistory, environment, take_out, unpack

if TYPE_CHECKING:
    from tests.peerdisco.end_to_end.conftest import CommandLine, Nodes

pytestmark = pytest.mark.skipif(
    sys.platform != "linux", reason="this machine's kernel tells no users"
)
Until = Callable[..., None]
ARCHIVE = Path(__file__).parents[3] / "released" / "format-2.tar.xz"


def ask(
    address: Address,
    path: str,
    method: str = "GET",
    *,
    user: int = NOBODY,
    headers: dict[str, str] | None = None,
) -> int:
    """The status response for a program of a given user."""
    with connecting_as(user):
        connection = http.client.HTTPConnection(*address, timeout=10)
        connection.request(method, path, headers={"X-Peerdisco": "1", **(headers or {})})
        status = connection.getresponse().status
    connection.close()
    return status


def page(node: DaemonProcess) -> str:
    """The page that a browser of the same user shows."""
    connection = http.client.HTTPConnection(*address_of(node), timeout=10)
    connection.request("GET", "/", headers={"Accept": "text/html"})
    text = connection.getresponse().read().decode()
    connection.close()
    return text


def address_of(node: DaemonProcess) -> Address:
    return "127.0.0.1", node.http_port


@pytest.fixture(scope="module")
def node(three: list[DaemonProcess]) -> DaemonProcess:
    return three[0]


@pytest.fixture
def stranger(node: DaemonProcess, peerdisco: CommandLine) -> Iterator[Cluster]:
    """A program of another user, with the output of the owner's `token create`."""
    value = peerdisco("token", "create", peer=node.http).stdout.strip()
    with connecting_as(NOBODY):
        cluster = Cluster(Session(parse_target(value)))
        yield cluster
        cluster.session.close()


@pytest.mark.quick
@needs_root
def test_another_user_can_only_check_the_health(node: DaemonProcess) -> None:
    address = address_of(node)
    assert 200 == ask(address, "/healthz")
    for method, path in (
        ("GET", "/"),
        ("GET", "/api/v1/members"),
        ("POST", "/api/v1/jobs"),
        ("POST", "/api/v1/join-command"),
        ("POST", "/api/v1/tokens"),
        ("POST", "/api/v1/login-links"),
        ("GET", "/ddfs/tags"),
        ("PUT", "/ddfs/tag/t"),
    ):
        assert 401 == ask(address, path, method), path
        assert 401 != ask(address, path, method, user=0), path
    cluster = Cluster(Session(parse_target(node.http)))  # a shared one has connections of root
    with connecting_as(NOBODY), pytest.raises(Refused, match="--trust-local-users") as caught:
        Job("stranger", cluster).run(input=["raw://x"], map=lambda line, _: [(line, 1)])
    cluster.session.close()
    assert "`peerdisco token create`" in str(caught.value)


@needs_root
def test_another_user_with_a_token_has_full_access(node: DaemonProcess, stranger: Cluster) -> None:
    job = Job("guest", stranger).run(input=["raw://x"], map=lambda line, _: [(line, 1)])
    assert [("x", 1)] == list(result_iterator(job.wait(timeout=30)))
    token = base64.b64encode(f"token:{stranger.session.target.token}".encode()).decode()
    basic = {"Authorization": f"Basic {token}"}
    assert 200 == ask(address_of(node), "/ddfs/tags", headers=basic)
    body = {"Content-Type": "application/json", "Content-Length": "0", **basic}
    assert 401 != ask(address_of(node), "/ddfs/tag/guest", "PUT", headers=body)


def test_a_task_can_use_its_node(node: DaemonProcess) -> None:
    def look(line: str, peer: str) -> Iterator[tuple[str, Any]]:
        from peerdisco import DDFS

        DDFS(peer).tag("looked", [["raw://x"]])
        yield line, DDFS(peer).urls("looked")

    job = Job("looking", node.http).run(input=["raw://x"], map=look, params=node.http)
    assert [("x", [["raw://x"]])] == list(result_iterator(job.wait(timeout=30)))


@needs_root
def test_an_embedded_node_serves_only_the_user_of_its_program() -> None:
    node = start_temporary()
    try:
        assert 200 == ask(node.http_address, "/api/v1/members", user=0)
        assert 401 == ask(node.http_address, "/api/v1/members")
    finally:
        node.close()


@needs_root
def test_one_option_admits_all_users(nodes: Nodes, peerdisco: CommandLine) -> None:
    node = nodes("open", "--trust-local-users")
    assert 200 == ask(address_of(node), "/api/v1/members")
    assert node.http == peerdisco("token", "create", peer=node.http).stdout.strip()
    assert [] == peerdisco.json("status", peer=node.http)["facts"]["notices"]


@needs_root
def test_a_node_of_the_first_release_still_admits_all_users_and_says_so(
    nodes: Nodes, peerdisco: CommandLine, until: Until, tmp_path: Path
) -> None:
    with tarfile.open(ARCHIVE) as archive:
        unpack(archive, tmp_path)
    node = nodes("n1", wait=False)
    for _ in range(2):
        until(lambda: is_node(address_of(node)), "the node answers")
        assert 200 == ask(address_of(node), "/api/v1/status")
        (notice,) = peerdisco.json("status", peer=node.http)["facts"]["notices"]
        assert "--no-trust-local-users" in notice
        assert notice in peerdisco("status", peer=node.http).stdout
        node.stop()
        node.start()
    node.stop()
    closed = nodes("n1", "--no-trust-local-users", wait=False)
    until(lambda: is_node(address_of(closed)), "the node answers")
    assert 401 == ask(address_of(closed), "/api/v1/status")
    assert [] == peerdisco.json("status", peer=closed.http)["facts"]["notices"]


@needs_root
def test_an_upgrade_excludes_no_user_and_the_page_says_so(nodes: Nodes, tmp_path: Path) -> None:
    try:
        source = take_out(RELEASE, tmp_path / "source")
    except NoHistory as reason:
        pytest.skip(str(reason))
    node = DaemonProcess(tmp_path, "old")
    with pytest.MonkeyPatch.context() as patch:
        for name, value in environment(source).items():
            patch.setenv(name, value)
        node.start()
    node.wait_ready()
    node.stop()
    node = nodes("old")
    assert 200 == ask(address_of(node), "/api/v1/members")
    assert "<code>--no-trust-local-users</code>" in page(node)


@pytest.mark.slow
@needs_root
def test_a_new_secret_revokes_all_tokens_and_keeps_all_data(
    peerdisco: CommandLine, tmp_path: Path
) -> None:
    """The procedure of docs/security.md."""
    with forked_daemons(tmp_path, 2) as nodes:
        first, peers = nodes[0], ",".join(node.http for node in nodes)
        token = parse_target(peerdisco("token", "create", peer=first.http).stdout).token
        bearer = {"Authorization": f"Bearer {token}"}
        join = join_token_of(first)
        assert 200 == ask(address_of(first), "/api/v1/members", headers=bearer)
        peerdisco("ddfs", "tag", "kept", "raw://x", peer=peers)
        for node in nodes:
            node.stop()
        secret = os.urandom(32).hex() + "\n"
        for node in nodes:
            (node.root / "identity/cluster.secret").write_text(secret)
        for node in nodes:
            node.start()
        for node in nodes:
            node.wait_ready(2)
        assert [["raw://x"]] == peerdisco.json("ddfs", "urls", "kept", peer=peers)
        peerdisco("ddfs", "tag", "kept", "raw://y", peer=peers)
        assert 401 == ask(address_of(first), "/api/v1/members", headers=bearer)
        late = ForkedDaemon(tmp_path, "late")
        late.start(join)
        with pytest.raises(PeerdiscoError, match="different fingerprint"):
            late.wait_ready()
