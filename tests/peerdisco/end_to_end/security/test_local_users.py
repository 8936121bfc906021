"""Other users of a node's machine need a token; its own user does not."""

import base64
import http.client
import os
import subprocess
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
from peerdisco_common.addresses import Address
from tests.peerdisco.end_to_end.conftest import ForkedDaemon, forked_daemons
from tests.peerdisco.users import NOBODY, connecting_as, needs_root
from tests.released.nodes import unpack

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
    program = "import peerdisco; print(peerdisco.connect(':embedded:').session.addresses[0][1])"
    command = [sys.executable, "-uc", f"{program}; input()"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        address = ("127.0.0.1", int(process.stdout.readline()))
        assert 200 == ask(address, "/api/v1/members", user=0)
        assert 401 == ask(address, "/api/v1/members")
        process.communicate(b"\n")


@needs_root
def test_one_option_admits_all_users(nodes: Nodes, peerdisco: CommandLine) -> None:
    node = nodes("open", "--trust-local-users")
    assert 200 == ask(address_of(node), "/api/v1/members")
    assert node.http == peerdisco("token", "create", peer=node.http).stdout.strip()
    assert [] == peerdisco.json("status", peer=node.http)["facts"]["notices"]


@pytest.mark.ci
@needs_root
@pytest.mark.parametrize("stored_setting", [None, "still all"])
def test_a_data_directory_of_the_first_release_admits_no_other_users(
    nodes: Nodes, until: Until, tmp_path: Path, stored_setting: str | None
) -> None:
    with tarfile.open(ARCHIVE) as archive:
        unpack(archive, tmp_path)
    if stored_setting:  # Releases up to 0.11.0 have added this file.
        (tmp_path / "n1" / "local-users").write_text(stored_setting)
    node = nodes("n1", wait=False)
    until(lambda: is_node(address_of(node)), "the node answers")
    assert 200 == ask(address_of(node), "/api/v1/status", user=0)
    assert 401 == ask(address_of(node), "/api/v1/status")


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
