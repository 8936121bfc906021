"""Where the kernel does not tell users apart, a file that only one of them reads does."""

import asyncio
import stat

import pytest

from peerdisco.client import Cluster
from peerdisco.client.errors import Refused
from peerdisco.client.target import Target
from peerdisco.client.transport.session import Session
from peerdisco.host.local_tokens import publish_token, read_local_token
from peerdisco.host.machine import host_machine
from peerdisco.node.startup.local_node import configure_alone, run_during
from peerdisco.security.socket_owner import SocketOwners

pytestmark = pytest.mark.ci

NODE = ("127.0.0.1", 8989)


@pytest.fixture
def home(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    return tmp_path


def test_a_token_is_there_for_its_user_while_the_node_runs(home):
    (home / ".config/peerdisco").mkdir(parents=True)
    (home / ".config/peerdisco/127.0.0.1-8989.token").touch(0o644)  # of a node that was killed
    with publish_token(("localhost", 8989), "secret"):
        assert "secret" == read_local_token(NODE)
        assert "" == read_local_token(("127.0.0.1", 8990))
        files = [path for path in home.rglob("*") if path.is_file()]
        assert files
        assert {0o600} == {stat.S_IMODE(path.stat().st_mode) for path in files}
    assert "" == read_local_token(NODE)


def test_programs_use_the_local_token_without_configuration(home, monkeypatch):
    """As on macOS: nothing is known of any connection."""

    monkeypatch.setattr(SocketOwners, "from_own_user", lambda *_: False)

    def use(node):
        cluster = Cluster(Session(Target((node.invitations.http_address,))))
        assert ["embedded"] == [member.name for member in cluster.members()]
        cluster.session.close()
        monkeypatch.setenv("HOME", str(home / "another"))
        with pytest.raises(Refused, match="--trust-local-users"):
            Cluster(Session(Target((node.invitations.http_address,)))).members()

    with host_machine(home / "node", durable=False) as machine:
        asyncio.run(
            run_during(machine, configure_alone(), lambda node: asyncio.to_thread(use, node))
        )
