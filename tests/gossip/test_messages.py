"""The wire: golden bytes, round trips, and the refusal of everything else."""

import cbor2
import pytest
from hypothesis import given
from hypothesis import strategies as st

from peerdisco_common import codec
from peerdisco_gossip import messages as m
from peerdisco_gossip.limits import ACCEPTED_BYTES_MAX, BODY_BYTES_MAX, COUNT_MAX

pytestmark = pytest.mark.quick

A, B = "a" * 32, "b" * 32
LONG_HOST = "1111:2222:3333:4444:5555:6666:7777:8888"

ID_A, ID_B = "7820" + "61" * 32, "7820" + "62" * 32
HOST = "6831302e302e302e31"
ZERO = "fb0000000000000000"

GOLDEN: list[tuple[object, str]] = [
    (m.Alive(A, 1, 2, "10.0.0.1", 8990), f"8601{ID_A}0102{HOST}19231e"),
    (m.Suspect(A, 1, 2, B), f"8502{ID_A}0102{ID_B}"),
    (m.Dead(A, 1, 2, B, 1.5), f"8603{ID_A}0102{ID_B}fb3ff8000000000000"),
    (m.Left(A, 1, 2), f"8404{ID_A}0102"),
    (m.Metadata(A, 1, 2, "k", b"v"), f"8605{ID_A}0102616b4176"),
    (m.Packet(m.Ping(7, A, 1, 3), (b"u",)), f"82850107{ID_A}0103814175"),
    (m.Packet(m.Ack(7, A)), f"82830207{ID_A}80"),
    (
        m.Packet(m.PingRequest(7, A, "10.0.0.1", 80, 0.5)),
        f"82860307{ID_A}{HOST}1850fb3fe000000000000080",
    ),
    (m.Packet(m.Nack(7)), "8282040780"),
    (m.Packet(m.Gossip()), "82810580"),
    (
        m.MemberList(A, (m.Row(B, 1, 2, 1, "10.0.0.1", 80, 0.0, (m.Entry("k", 3, b"v"),)),)),
        f"85{ID_A}8189{ID_B}010201{HOST}1850{ZERO}8183616b034176{ZERO}40f6f6",
    ),
    (m.MemberList(A, (), b"s" * 8, "ab"), f"85{ID_A}80487373737373737373626162f6"),
    (
        m.MemberList(A, (), start=m.StartInfo(m.Alive(A, 1, 2, "10.0.0.1", 80), 1.5, 0.5)),
        f"85{ID_A}8040f6838601{ID_A}0102{HOST}1850fb3ff8000000000000fb3fe0000000000000",
    ),
]

ROSTER_OF_0_1 = f"84{ID_A}80487373737373737373626162"
"""As the first release writes it."""
ROSTER_1 = f"82{ID_A}8188{ID_B}010201{HOST}1850fb00000000000000008183616b034176"
"""As wire version 1 wrote it."""


@pytest.mark.parametrize(("message", "golden"), GOLDEN, ids=lambda value: type(value).__name__)
def test_wire_encoding_of_every_message_is_unchanged(message, golden):
    assert codec.encode(message).hex() == golden


@pytest.mark.parametrize(
    "message", [message for message, _ in GOLDEN], ids=lambda v: type(v).__name__
)
def test_every_message_round_trips(message):
    data = codec.encode(message)
    match message:
        case m.Packet():
            assert codec.decode(data, m.Packet) == message
        case m.MemberList():
            assert m.decode_member_list(data) == message
        case _:
            assert m.decode_update(data) == message


def test_member_list_of_wire_version_1_covers_all_buckets():
    roster = m.decode_member_list(bytes.fromhex(ROSTER_1))
    assert [row.absent_s for row in roster.rows] == [0.0]
    assert roster.checksums == b""
    assert roster.buckets is None


def test_member_list_of_the_first_release_has_no_start_info():
    roster = m.decode_member_list(bytes.fromhex(ROSTER_OF_0_1))
    assert ("ab", None) == (roster.buckets, roster.start)


@pytest.mark.parametrize("absent_s", [-1.0, float("nan"), "long"])
def test_invalid_absence_duration_is_a_bad_message(absent_s):
    with pytest.raises(codec.BadMessage):
        m.decode_member_list(cbor2.dumps([A, [[B, 1, 2, 3, "10.0.0.1", 80, 0.0, [], absent_s]]]))


@pytest.mark.parametrize(
    "parts", [(b"s" * 257, None), (b"", "a" * 33), (b"", "A"), (b"", "a\n"), ("", None)], ids=repr
)
def test_checksum_request_out_of_bounds_is_a_bad_message(parts):
    with pytest.raises(codec.BadMessage):
        m.decode_member_list(cbor2.dumps([A, [], *parts]))


@pytest.mark.parametrize(
    "body",
    [
        m.Ping(COUNT_MAX, A, COUNT_MAX, COUNT_MAX),
        m.Ack(COUNT_MAX, A),
        m.PingRequest(COUNT_MAX, A, LONG_HOST, 65535, 59.999),
        m.Nack(COUNT_MAX),
        m.Gossip(),
    ],
    ids=lambda body: type(body).__name__,
)
def test_every_body_fits_its_reserved_space(body):
    # The array of the packet, and the header of up to a few hundred updates.
    assert len(codec.encode(m.Packet(body))) + 4 <= BODY_BYTES_MAX


BAD_UPDATES: list[object] = [
    ["x", A, 1, 2],
    [1, A, 1, 2, "example.com", 80],
    [1, A, 1, 2, "fe80::1%eth0", 80],
    [1, A, 1, 2, "10.0.0.1", 0],
    [1, A, 1, 2, "10.0.0.1", 65536],
    [1, A, -1, 2, "10.0.0.1", 80],
    [1, A, 1, COUNT_MAX + 1, "10.0.0.1", 80],
    [1, A + "\n", 1, 2, "10.0.0.1", 80],
    [1, "A" * 32, 1, 2, "10.0.0.1", 80],
    [1, A[:31], 1, 2, "10.0.0.1", 80],
    [3, A, 1, 2, B, float("nan")],
    [3, A, 1, 2, B, float("inf")],
    [3, A, 1, 2, B, -1.0],
    [5, A, 1, 2, "", b"v"],
    [5, A, 1, 2, "k" * 33, b"v"],
    [5, A, 1, 2, "k", b"v" * 513],
    [5, A, 1, 2, "k", "text"],
    [4, A, 1],
    {},
    None,
]


@pytest.mark.parametrize("update", BAD_UPDATES, ids=repr)
def test_an_update_out_of_bounds_is_a_bad_message(update):
    with pytest.raises(codec.BadMessage):
        m.decode_update(cbor2.dumps(update))


def test_one_bad_update_invalidates_its_packet():
    good = codec.encode(m.Left(A, 1, 2))
    assert m.decode_packet(codec.encode(m.Packet(m.Gossip(), (good,))))[1] == (m.Left(A, 1, 2),)
    with pytest.raises(codec.BadMessage):
        m.decode_packet(codec.encode(m.Packet(m.Gossip(), (good, b"\xff"))))


def test_an_oversized_packet_is_rejected_before_decoding():
    with pytest.raises(codec.BadMessage, match="too long"):
        m.decode_packet(bytes(ACCEPTED_BYTES_MAX + 1))


@given(st.binary(max_size=300))
def test_random_bytes_are_bad_messages_and_nothing_else(data):
    for decode in (m.decode_packet, m.decode_update, m.decode_member_list):
        try:
            decode(data)
        except codec.BadMessage:
            continue


@given(st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text() | st.binary(),
    lambda inner: st.lists(inner) | st.dictionaries(st.text(), inner),
    max_leaves=20,
))  # fmt: skip
def test_well_formed_cbor_of_any_other_shape_is_a_bad_message_and_nothing_else(
    value,
):
    for prefix in ([], [1], [2, 7], [5]):
        data = cbor2.dumps([*prefix, value])
        for decode in (m.decode_packet, m.decode_update, m.decode_member_list):
            try:
                decode(data)
            except codec.BadMessage:
                continue


@pytest.mark.parametrize(
    "data",
    [
        b"\xd8\x1d\x00",  # a shared reference to nothing
        b"\xc0\x61x",  # a date that is none
        b"\xc4\x82\x01\x01",  # a decimal fraction
        b"\xd8\x23\x61(",  # a broken regular expression
        b"\xd8\x1e\x82\x01\x00",  # a fraction with denominator zero
        b"\x9b\xff\xff\xff\xff\xff\xff\xff\xff",  # an array of 2**64 - 1 values
        b"\x5b\x7f\xff\xff\xff\xff\xff\xff\xff",  # a string of 2**63 bytes
        b"\xa1\x80\x01",  # a map with a list as its key
        b"\x81" * 1200,  # very deep
        b"\xd8\x1c" * 600,  # very shared
        b"\xc2\x59\x04\x00" + b"\xff" * 1024,  # a very big number
        b"\xd8\x25\x41x",  # a UUID of one byte
        b"\xd8\x28\x82\x81\x00\x80",  # a strange array
    ],
    ids=lambda data: data[:8].hex(),
)
def test_hostile_cbor_is_a_bad_message_and_nothing_else(data):
    for decode in (m.decode_packet, m.decode_update, m.decode_member_list):
        with pytest.raises(codec.BadMessage):
            decode(data)
