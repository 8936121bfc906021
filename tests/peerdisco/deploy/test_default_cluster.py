"""A deployment sets the default cluster only where its user has chosen none."""

import pytest

from peerdisco.client import resolve
from peerdisco.deploy.default_cluster import adopt
from peerdisco.security.tokens import CLIENT_PREFIX, Token

pytestmark = pytest.mark.quick


def client(cluster, host="node1"):
    return str(Token(CLIENT_PREFIX, cluster * 24, "A" * 40, ((host, 8989),)))


@pytest.fixture
def file(tmp_path, monkeypatch):
    for name in ("PEERDISCO", "PEERDISCO_CONFIG", "DISCO_MASTER"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setattr("peerdisco.host.configuration.SYSTEM_FILE", str(tmp_path / "none"))
    monkeypatch.setattr(resolve, "is_node", lambda _: False)
    monkeypatch.setattr(resolve, "_own_node", lambda: None)
    (tmp_path / "peerdisco").mkdir()
    return tmp_path / "peerdisco/config.toml"


def test_the_first_cluster_stays_the_default_and_is_renewed(file):
    assert adopt(client("a"))
    file.write_text(file.read_text() + "slots = 2\n")
    assert not adopt(client("b"))
    assert resolve.configured_peer() == client("a")
    assert adopt(client("a", "node2"))
    assert resolve.configured_peer() == client("a", "node2")
    assert file.read_text().endswith("slots = 2\n")


def test_a_file_of_the_user_gets_no_token(file):
    file.write_text("slots = 2\n")
    assert not adopt(client("a"))
    assert file.read_text() == "slots = 2\n"


def test_a_local_node_prevents_setting_the_default_cluster(file, monkeypatch):
    monkeypatch.setattr(resolve, "is_node", lambda _: True)
    assert not adopt(client("a"))
    assert not file.exists()


@pytest.mark.parametrize(("name", "value"), [("PEERDISCO", ""), ("DISCO_MASTER", "node9")])
def test_an_environment_variable_prevents_setting_the_default_cluster(
    name, value, file, monkeypatch
):
    monkeypatch.setenv(name, value)
    assert not adopt(client("a"))
    assert not file.exists()
