"""Tokens that people paste, and how invalid ones are refused."""

import pytest

from peerdisco.node.joining.joining import join_token
from peerdisco.security.secrets import ClusterSecret
from peerdisco.security.tokens import BadToken, check_grant, make_grant, parse_address, parse_token
from peerdisco_common.addresses import format_address

pytestmark = pytest.mark.quick

SECRET = ClusterSecret(bytes(range(32)))
NONCE = bytes(8)


def test_a_join_token_is_parsed_with_its_addresses():
    text = join_token(SECRET, (("10.0.0.5", 8990), ("fd00::1", 9000)), 2000.0, NONCE)
    token = parse_token(text, "pd1")
    assert (("10.0.0.5", 8990), ("fd00::1", 9000)) == token.addresses
    check_grant(SECRET, "join", token.grant, now=1999.0)
    assert token == parse_token(f"peerdisco --join {text}\n", "pd1"), "the whole line was kept"


def test_the_secret_is_never_in_a_token_or_a_log():
    text = join_token(SECRET, (("h", 1),), 2000.0, NONCE)
    assert SECRET.raw.hex() not in text
    assert SECRET.raw.hex() not in repr(SECRET)


def test_an_expired_grant_is_refused_with_a_hint_about_clocks():
    grant = make_grant(SECRET, "join", 2000.0, NONCE)
    with pytest.raises(BadToken, match=r"expired 500 s ago.*clocks"):
        check_grant(SECRET, "join", grant, now=2500.0)


@pytest.mark.parametrize(
    "damage", [lambda g: g[:-1], lambda g: "B" + g[1:], lambda g: "", lambda g: "é"]
)
def test_a_damaged_grant_is_refused(damage):
    grant = make_grant(SECRET, "join", 2000.0, NONCE)
    with pytest.raises(BadToken, match="from another cluster"):
        check_grant(SECRET, "join", damage(grant), now=0.0)


def test_a_grant_is_valid_for_one_purpose_and_cluster():
    grant = make_grant(SECRET, "join", 2000.0, NONCE)
    with pytest.raises(BadToken):
        check_grant(SECRET, "api", grant, now=0.0)
    with pytest.raises(BadToken):
        check_grant(ClusterSecret(bytes(32)), "join", grant, now=0.0)


@pytest.mark.parametrize(
    "text", ["", "pd1", "pd1.abc.def@h", "pdc1.x@y", "hello", "pd1." + "a" * 24 + ".x"]
)
def test_other_text_is_refused_with_the_format_of_a_token(text):
    with pytest.raises(BadToken, match=r"pd1\.<fingerprint>"):
        parse_token(text, "pd1")


@pytest.mark.parametrize(
    ("text", "address"),
    [("h", ("h", 7)), ("h:1", ("h", 1)), ("[::1]", ("::1", 7)), ("[::1]:5", ("::1", 5))],
)
def test_addresses_are_parsed(text, address):
    assert address == parse_address(text, 7)
    assert address == parse_address(format_address(address), 7)


@pytest.mark.parametrize(
    "text", ["", "h:0", "h:99999", "::1", "a b", "h:x", "@", "node..1:8990", "h" * 64]
)
def test_invalid_addresses_are_refused(text):
    with pytest.raises(BadToken):
        parse_address(text, 7)
