"""`--set`: names of settings, their values, and errors."""

import pytest

from peerdisco.errors import ConfigurationError
from peerdisco.machine import with_overrides
from peerdisco.node.startup.settings import known_settings, parse_settings, setting_lookup
from peerdisco.spec.job_options import checked
from peerdisco_dht import StorageConfig

pytestmark = pytest.mark.ci


def test_every_component_has_settings_with_defaults():
    known = known_settings()
    components = {name.partition(".")[0] for name in known}
    assert components == {
        "gossip",
        "raft",
        "storage",
        "layout",
        "coordination",
        "execution",
        "movers",
        "environments",
        "reuse",
        "exports",
        "retention",
        "notifications",
    }
    assert known["storage.repair_concurrency"] == StorageConfig().repair_concurrency


def test_settings_change_only_their_fields():
    texts = ["repair_bytes_per_s=100M", "scrub_period_s=3600", "low_share=.2"]
    texts = [f"storage.{text}" for text in texts]
    config = with_overrides(setting_lookup(parse_settings(texts)), "storage", StorageConfig())
    assert (config.repair_bytes_per_s, config.scrub_period_s) == (100 << 20, 3600.0)
    assert config.low_share == 0.2
    assert config.trash_s == StorageConfig().trash_s


@pytest.mark.parametrize("text", ["1.5G", "1.5g", "1536MB", "1.5 GiB"])
def test_sizes_are_written_as_for_the_memory_of_a_job(text):
    size = checked({"memory": text})["memory"]
    names = ("coordination.job.memory_bytes", "storage.repair_bytes_per_s")
    assert [3 << 29] * 3 == [size, *parse_settings([f"{name}={text}" for name in names]).values()]


def test_minutes_are_not_taken_for_millions_of_seconds():
    with pytest.raises(ConfigurationError, match="expected a number"):
        parse_settings(["coordination.job.timeout_s=5m"])


def test_a_renamed_setting_keeps_its_effect():
    assert {"coordination.job.timeout_s": 60.0} == parse_settings(["execution.task_timeout_s=60"])


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("storage.low_share", "NAME=VALUE"),
        ("storage.repair_byte_per_s=1", "did you mean storage.repair_bytes_per_s"),
        ("nothing=1", "unknown setting 'nothing'"),
        (
            "storage.transfers_max=many",
            "invalid storage.transfers_max 'many': expected a whole number",
        ),
        ("storage.transfers_max=1.5", "a whole number"),
        ("storage.trash_s=inf", "invalid storage.trash_s inf"),
        ("storage.trash_s=-1", "invalid storage.trash_s -1"),
        ("storage.trash_s=", "invalid storage.trash_s '': expected a number"),
        ("storage.scrub_bytes_per_s=0", "invalid scrub_bytes_per_s: it must be at least 1"),
    ],
)
def test_invalid_settings_are_refused_with_a_reason(text, reason):
    with pytest.raises(ConfigurationError, match=reason):
        parse_settings([text])
