"""A job that contains a key of the client's environment is refused."""

import os

import pytest

import peerdisco
from peerdisco import Job
from peerdisco.client.errors import BadJob
from peerdisco.client.leaks import check_secrets

KEY = "made/up+key-aaaaaaaaaaaaaaaaaaaaaaaa"  # It is no longer visible once it is compressed.
REFUSAL = r"contains the value of API_KEY.*secrets=\['API_KEY'\]"


@pytest.fixture(autouse=True)
def _key(monkeypatch):
    monkeypatch.setenv("API_KEY", KEY)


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
@pytest.mark.parametrize("use", USES)
def test_a_key_is_not_stored(cluster, use):
    with pytest.raises(BadJob, match=REFUSAL):
        USES[use](cluster)


def test_env_may_pass_a_key(cluster):
    def measure(_):
        return len(os.environ["OTHER"])

    assert list(peerdisco.map(measure, [1], env={"OTHER": KEY}, peer=cluster)) == [len(KEY)]


@pytest.mark.ci
@pytest.mark.parametrize(
    ("name", "value", "is_secret"),
    [
        ("AWS_SECRET_ACCESS_KEY", "/Jalr5tnFEMI/K7MDENG/bPxRfiCYzzzzzzzzzzz", True),
        ("GITHUB_TOKEN", "header.claims-of-a-token.signature", True),
        ("db_password", "correct horse battery", True),
        ("HOOK_SECRET", "https://chat.example/services/T0/B0/abc", True),
        ("API_KEY", "fifteen-letters", False),
        ("API_KEYS_FOLDER", "made-up-key-0123456789", False),
        ("SSH_KEY", "/home/ada/.ssh/id_ed25519", False),
        ("SSH_KEY", "~/keys/of/the/cluster", False),
        ("REPORT_KEY", "reports/2026/01/sales.parquet", False),
        ("OUTPUT_KEY", "s3://bucket/reports/daily", False),
        ("DDFS_READ_TOKEN", "made-up-key-0123456789", False),
    ],
)
def test_only_long_values_that_are_no_paths_count(monkeypatch, name, value, is_secret):
    monkeypatch.setenv(name, value)
    check_secrets("the job", [f"tag://:{value}@orders".encode()])
    try:
        check_secrets("the job", [f"...{value}...".encode()])
    except BadJob:
        assert is_secret
    else:
        assert not is_secret
