"""Run commands on whole nodes."""

import pytest
from click.testing import CliRunner

from peerdisco.cli.start import peerdisco


def command(*arguments, **settings):
    return CliRunner().invoke(peerdisco, list(arguments), **settings)


@pytest.fixture
def run(addresses, monkeypatch):
    """Runs a command on the two nodes."""
    monkeypatch.setenv("PEERDISCO", ",".join(addresses))
    return command


@pytest.fixture
def run_there(whole_node, monkeypatch):
    """Runs a command on a node of the test's own."""
    monkeypatch.setenv("PEERDISCO", whole_node.address)
    return command
