"""Valid values of PEERDISCO and `peer=`."""

import pytest

from peerdisco.client.target import BadPeer, Target, parse_http, parse_target
from peerdisco_common.addresses import format_address

pytestmark = pytest.mark.ci


@pytest.mark.parametrize(
    ("text", "addresses"),
    [
        ("localhost:8000", [("localhost", 8000)]),
        ("node7", [("node7", 8989)]),
        ("a:1, b:2", [("a", 1), ("b", 2)]),
        ("[::1]:7", [("::1", 7)]),
        ("fe80::1", [("fe80::1", 8989)]),
        ("http://10.0.0.1:8989/", [("10.0.0.1", 8989)]),
        ("disco://node7", [("node7", 8989)]),
    ],
)
def test_addresses_are_parsed(text, addresses):
    assert parse_target(text) == Target(tuple(addresses))


def test_a_client_string_names_its_cluster():
    target = parse_target("pdc1." + "a" * 24 + ".Z3JhbnQ@10.0.0.1:8989,10.0.0.2")
    assert target.fingerprint == "a" * 24
    assert target.token == "Z3JhbnQ"
    assert target.addresses == (("10.0.0.1", 8989), ("10.0.0.2", 8989))


@pytest.mark.parametrize(
    ("text", "word"),
    [
        ("", "no address"),
        ("a:0", "valid port"),
        ("a:70000", "valid port"),
        ("a:b", "host:port"),
        ("/tmp/x", "host:port"),
        ("node..1:8989", "host:port"),
        ("a" * 64 + ".example.org", "host:port"),
        ("https://a", "client string"),
        ("pd1.x.y@a", "pdc1"),
        ("pdc1.short.y@a", "copy the whole string"),
    ],
)
def test_invalid_values_are_explained(text, word):
    with pytest.raises(BadPeer, match=word):
        parse_target(text)


def test_addresses_are_shown_as_they_are_typed():
    for text in ("a:1", "[::1]:2"):
        address = parse_http(text)
        assert address is not None
        assert format_address(address) == text
    assert parse_http("") is None
    assert parse_http("nonsense:x") is None


def test_a_token_without_tls_is_sent_only_to_this_machine():
    target = parse_target("http://:Z3Jh-b_Q@127.0.0.1:7")
    assert target == Target((("127.0.0.1", 7),), token="Z3Jh-b_Q")
    assert parse_target("http://:t@[::1]:7/") == Target((("::1", 7),), token="t")
    with pytest.raises(BadPeer, match="only over TLS"):
        parse_target("http://:t@10.0.0.1:7")
