"""Run commands on whole nodes."""

import pytest
from click.testing import CliRunner

from peerdisco.cli.start import peerdisco
from tests.whole_node import Listeners


@pytest.fixture
def servers(nodes, monkeypatch):
    running = Listeners(monkeypatch, nodes)
    yield running
    running.close()


def command(*arguments, **settings):
    return CliRunner().invoke(peerdisco, list(arguments), **settings)


@pytest.fixture
def run(servers, monkeypatch):
    """Runs a command on the two nodes."""
    monkeypatch.setenv("PEERDISCO", ",".join(servers.addresses))
    return command


@pytest.fixture
def run_there(whole_node, monkeypatch):
    """Runs a command on a node of the test's own."""
    monkeypatch.setenv("PEERDISCO", whole_node.address)
    return command
