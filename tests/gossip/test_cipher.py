"""Sealing: only genuine, fresh packets come through, and only they leave a trace."""

import itertools

import pytest
from hypothesis import given
from hypothesis import strategies as st

from peerdisco_gossip import cipher as cipher_module
from peerdisco_gossip.cipher import WINDOW_PACKETS, PacketCipher, ReplayWindow
from peerdisco_gossip.keys import KeyRing, id_from_bytes, id_to_bytes
from peerdisco_gossip.limits import (
    ACCEPTED_BYTES_MAX,
    HEADER_BYTES,
    PACKET_BYTES_MAX,
    PAYLOAD_BYTES_MAX,
    TAG_BYTES,
)

pytestmark = pytest.mark.quick

ALICE = id_from_bytes(b"a" * 20)
BOB = id_from_bytes(b"b" * 20)
OLD, NEW = b"o" * 32, b"n" * 32


def make_cipher(me=ALICE, *keys, salt=b"12345678"):
    return PacketCipher(KeyRing(keys or (OLD,)), me, salt)


def test_decrypt_returns_the_sender_and_the_payload():
    assert make_cipher(BOB).decrypt(make_cipher(ALICE).encrypt(b"hello")) == (ALICE, b"hello")


def test_the_longest_payload_with_its_channel_fills_a_packet_exactly():
    assert len(make_cipher().encrypt(bytes(PAYLOAD_BYTES_MAX + 1))) == PACKET_BYTES_MAX


def test_a_packet_fits_the_narrowest_path_of_ipv6():
    assert PACKET_BYTES_MAX + 40 + 8 <= 1280


def test_longer_packets_of_earlier_releases_are_accepted(monkeypatch):
    monkeypatch.setattr("peerdisco_gossip.cipher.PACKET_BYTES_MAX", 1400)
    payload = bytes(1400 - HEADER_BYTES - TAG_BYTES)
    packet = make_cipher(ALICE).encrypt(payload)
    monkeypatch.undo()
    assert 1400 == len(packet)
    assert (ALICE, payload) == make_cipher(BOB).decrypt(packet)


def test_the_payload_is_not_readable_on_the_wire():
    assert b"attack at dawn" not in make_cipher().encrypt(b"attack at dawn")


def test_a_packet_under_another_key_is_forged_and_leaves_no_state():
    bob = make_cipher(BOB)
    for number in range(50):
        assert bob.decrypt(make_cipher(ALICE, NEW, salt=b"%08d" % number).encrypt(b"x")) is None
    assert bob.stats["forged"] == 50
    assert len(bob._senders) == 0


@pytest.mark.parametrize("position", [0, 1, 2, 25, 33, HEADER_BYTES, -1])
def test_a_flipped_bit_anywhere_is_noticed(position):
    packet = bytearray(make_cipher().encrypt(b"hello"))
    packet[position] ^= 1
    assert make_cipher(BOB).decrypt(bytes(packet)) is None


@given(st.binary(max_size=200))
def test_random_bytes_are_refused_and_never_raise(data):
    assert make_cipher().decrypt(data) is None


def test_an_oversized_packet_is_malformed():
    bob = make_cipher(BOB)
    assert bob.decrypt(bytes(ACCEPTED_BYTES_MAX + 1)) is None
    assert bob.decrypt(bytes(HEADER_BYTES + TAG_BYTES - 1)) is None
    assert bob.stats["malformed"] == 2


def test_a_replayed_packet_is_refused():
    bob, packet = make_cipher(BOB), make_cipher().encrypt(b"once")
    assert bob.decrypt(packet) == (ALICE, b"once")
    assert bob.decrypt(packet) is None
    assert bob.stats["replayed"] == 1


def test_packets_may_overtake_each_other_within_the_window():
    alice, bob = make_cipher(), make_cipher(BOB)
    packets = [alice.encrypt(b"%d" % number) for number in range(5)]
    assert [bob.decrypt(packets[i]) for i in (3, 0, 4, 2, 1)] == [
        (ALICE, b"3"),
        (ALICE, b"0"),
        (ALICE, b"4"),
        (ALICE, b"2"),
        (ALICE, b"1"),
    ]


@given(st.lists(st.integers(0, 3 * WINDOW_PACKETS), max_size=200))
def test_the_window_accepts_each_counter_at_most_once_and_all_recent_ones(
    counters,
):
    window = ReplayWindow()
    seen: dict[int, None] = {}
    highest = -1
    for counter in counters:
        expected = counter not in seen and counter > highest - WINDOW_PACKETS
        assert window.accept(counter) == expected
        if expected:
            seen[counter] = None
            highest = max(highest, counter)


def test_restarted_sender_with_a_new_salt_may_reuse_counters():
    bob = make_cipher(BOB)
    assert bob.decrypt(make_cipher(salt=b"boot---1").encrypt(b"one")) == (ALICE, b"one")
    assert bob.decrypt(make_cipher(salt=b"boot---2").encrypt(b"two")) == (ALICE, b"two")


def test_packets_are_accepted_throughout_key_rotation():
    """Old; new installed second; new first; old dropped: each step understands its neighbours."""
    rings = [(OLD,), (OLD, NEW), (NEW, OLD), (NEW,)]
    for earlier, later in itertools.pairwise(rings):
        assert make_cipher(BOB, *later).decrypt(make_cipher(ALICE, *earlier).encrypt(b"x")) == (
            ALICE,
            b"x",
        )
        assert make_cipher(BOB, *earlier).decrypt(make_cipher(ALICE, *later).encrypt(b"x")) == (
            ALICE,
            b"x",
        )
    assert make_cipher(BOB, NEW).decrypt(make_cipher(ALICE, OLD).encrypt(b"x")) is None


def test_replacing_keys_takes_effect_in_a_running_cipher():
    ring = KeyRing([OLD])
    alice, bob = PacketCipher(ring, ALICE, b"12345678"), make_cipher(BOB, OLD, NEW)
    assert bob.decrypt(alice.encrypt(b"1")) == (ALICE, b"1")
    ring.replace([NEW])
    assert bob.decrypt(alice.encrypt(b"2")) == (ALICE, b"2")
    assert make_cipher(BOB, OLD).decrypt(alice.encrypt(b"3")) is None


def test_the_table_of_senders_is_bounded(monkeypatch):
    monkeypatch.setattr(cipher_module, "SENDERS_MAX", 10)
    bob = make_cipher(BOB)
    for number in range(30):
        assert bob.decrypt(make_cipher(salt=b"%08d" % number).encrypt(b"x")) is not None
    assert len(bob._senders) == 10


def test_no_two_packets_share_key_and_nonce():
    alice, again = make_cipher(), make_cipher(salt=b"other---")
    heads = [s.encrypt(b"x")[:HEADER_BYTES] for s in (alice, again) for _ in range(100)]
    assert len(dict.fromkeys(heads)) == 200


@pytest.mark.parametrize("keys", [[], [b"short"], [OLD] * 9])
def test_a_bad_key_ring_is_refused(keys):
    ring = KeyRing([OLD])
    with pytest.raises(ValueError, match="key"):
        ring.replace(keys)
    assert ring.first.secret == OLD


def test_a_key_does_not_print_itself():
    assert "ooo" not in repr(KeyRing([OLD]).first)


def test_node_ids_round_trip_through_bytes():
    assert id_from_bytes(id_to_bytes(BOB)) == BOB
    with pytest.raises(ValueError, match="invalid node id"):
        id_to_bytes("aaaaaaaa")
