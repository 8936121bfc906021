"""A client remembers a cluster's addresses, and never depends on that memory."""

import pytest

from peerdisco.client.target import parse_target
from peerdisco.client.transport import known_nodes
from peerdisco.client.transport.session import Session

pytestmark = pytest.mark.ci

FINGERPRINT = "a" * 24
NAMED, OTHER = ("10.0.0.1", 8989), ("2001:db8::2", 1)
TARGET = parse_target(f"pdc1.{FINGERPRINT}.x@10.0.0.1")


@pytest.fixture(autouse=True)
def cache(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    return tmp_path / "peerdisco" / "clusters" / FINGERPRINT


def test_only_a_client_string_of_the_same_cluster_uses_the_remembered_addresses():
    known_nodes.save(TARGET, [OTHER, NAMED])
    assert Session(parse_target(f"pdc1.{FINGERPRINT}.x@10.0.0.1")).addresses == (NAMED, OTHER)
    assert Session(parse_target(f"pdc1.{'b' * 24}.x@10.0.0.1")).addresses == (NAMED,)
    clone = parse_target(f"pdc1.{FINGERPRINT}.x@10.0.9.1")
    assert Session(clone).addresses == clone.addresses
    assert Session(parse_target("10.0.0.1")).addresses == (NAMED,)


def test_a_corrupt_file_is_ignored_and_replaced(cache):
    cache.mkdir(parents=True)
    (cache / "10.0.0.1%3A8989").write_bytes(b"\xff\xfe@ a/b x:y 10.0.0.1:8989\r\n")
    assert known_nodes.load(TARGET) == (NAMED,)
    known_nodes.save(TARGET, [OTHER])
    assert known_nodes.load(TARGET) == (OTHER,)
    assert [path.name for path in cache.iterdir()] == ["10.0.0.1%3A8989"]


def test_an_unwritable_cache_is_no_error(cache):
    cache.parents[1].write_text("a file instead of a folder")
    known_nodes.save(TARGET, [OTHER])
    assert known_nodes.load(TARGET) == ()
