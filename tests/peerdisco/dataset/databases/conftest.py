"""One PostgreSQL server for the tests of this folder."""

import pytest

from tests.postgres import IS_INSTALLED, MISSING, postgres


@pytest.fixture(scope="package")
def server():
    if not IS_INSTALLED:
        pytest.skip(MISSING)
    # Nothing may depend on the default settings.
    with postgres(
        TimeZone="Asia/Kathmandu",
        DateStyle="German",
        IntervalStyle="sql_standard",
        bytea_output="escape",
        extra_float_digits=0,
    ) as running:
        yield running


@pytest.fixture
def database(server, monkeypatch):
    """An empty database. Inline jobs find its URL in the secret SHOP."""
    server.run("drop schema if exists public, reports cascade; create schema public")
    monkeypatch.setenv("SHOP", server.url)
    return server


@pytest.fixture(autouse=True)
def _without_shortcuts():
    """Unlike the other tests of datasets, these tests keep the default plans."""
