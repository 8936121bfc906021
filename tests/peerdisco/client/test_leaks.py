"""A job that contains a secret of its run is refused. No other value counts as a secret."""

from types import SimpleNamespace

import pytest

import peerdisco
from peerdisco import Job
from peerdisco.client.errors import BadJob

KEY = "made/up+key-aaaaaaaaaaaaaaaaaaaaaaaa"  # It is no longer visible once it is compressed.
REFUSAL = r"contains the value of API_KEY.*secrets=\['API_KEY'\]"


@pytest.fixture(autouse=True)
def _key(monkeypatch):
    monkeypatch.setenv("API_KEY", KEY)


@pytest.fixture
def _in_run(monkeypatch):
    attempt = SimpleNamespace(secrets=("API_KEY",))
    monkeypatch.setattr("peerdisco.client.leaks.current_attempt", lambda: attempt)


def submit_in_executor(cluster):
    with peerdisco.Executor(peer=cluster) as executor:
        executor.submit(len, "first").result()
        executor.submit(len, KEY).result()


USES = {
    "global": lambda cluster: peerdisco.map(lambda _: len(KEY), [1], peer=cluster),
    "item": lambda cluster: peerdisco.map(len, [KEY], peer=cluster),
    "large item": lambda cluster: peerdisco.map(len, [KEY + "x" * 5_000_000], peer=cluster),
    "executor": submit_in_executor,
    "params": lambda cluster: Job(peer=cluster).run(
        input=["raw://a"], map=lambda line, _: [], params={"key": KEY}
    ),
    "rows": lambda cluster: peerdisco.from_items([{"key": KEY}], peer=cluster).count(),
    "schedule": lambda cluster: cluster.schedules.add("load", __file__, [KEY], cron="@yearly"),
}


@pytest.mark.ci("global")
@pytest.mark.usefixtures("_in_run")
@pytest.mark.parametrize("use", USES)
def test_a_key_is_not_stored(cluster, use):
    with pytest.raises(BadJob, match=REFUSAL):
        USES[use](cluster)


@pytest.mark.ci
def test_the_name_of_a_variable_declares_no_secret(cluster):
    assert list(peerdisco.map(len, [KEY], peer=cluster)) == [len(KEY)]
