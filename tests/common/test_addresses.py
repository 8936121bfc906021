"""Hosts and ports: their notation, and who can reach them."""

import pytest

from peerdisco.client.target import parse_target
from peerdisco.security.tokens import parse_token
from peerdisco_common.addresses import dns_name, format_address, is_loopback

pytestmark = pytest.mark.quick


def test_an_ipv6_host_is_written_in_brackets():
    assert format_address(("10.0.0.1", 8989)) == "10.0.0.1:8989"
    assert format_address(("::1", 8989)) == "[::1]:8989"


@pytest.mark.parametrize("host", ["localhost", "127.0.0.1", "127.9.9.9", "::1"])
def test_loopback_addresses_are_recognized(host):
    assert is_loopback(host)


@pytest.mark.parametrize("host", ["", "0.0.0.0", "::", "10.0.0.1", "node7", "127.example.org"])
def test_other_addresses_are_not_loopback(host):
    """A name that looks like a loopback address may belong to any machine."""
    assert not is_loopback(host)


@pytest.mark.parametrize(
    ("host", "name"),
    [
        ("bücher.example", "xn--bcher-kva.example"),
        ("BÜCHER.Example", "xn--bcher-kva.example"),
        ("straße.example", "xn--strae-oqa.example"),
        ("例え。テスト", "xn--r8jz45g.xn--zckzah"),
        ("node_7", "node_7"),
        ("::1", "::1"),
        ("", ""),
        ("a..b", ""),
        ("ü b", ""),
        ("ü" * 64, ""),
    ],
)
def test_host_names_are_converted_for_dns(host, name):
    assert name == dns_name(host)


def test_clients_and_join_tokens_accept_international_names():
    asked = ("xn--bcher-kva.example", 9000)
    assert (asked,) == parse_target("bücher.example:9000").addresses
    token = f"pd1.{'a' * 24}.AA@bücher.example:9000"
    assert (asked,) == parse_token(token, "pd1").addresses
    assert str(parse_token(token, "pd1")).isascii()
