"""Small pure rules of blobs: identity, pins, acknowledgements; and what crosses the wire."""

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from peerdisco_common.codec import BadMessage, decode, encode
from peerdisco_dht import BadName, Durability, Layout, StorageNode
from peerdisco_dht.blobs.acknowledgement import choose_targets
from peerdisco_dht.blobs.identity import (
    CHUNK_BYTES,
    Chunker,
    ChunkList,
    check_id,
    chunk_list_of,
    key_of_blob,
    partition_of_blob,
)
from peerdisco_dht.blobs.messages import BlobRow, Keep, Role, Trashed, Where
from peerdisco_dht.blobs.pins import GONE_MAX, LIVE_MAX, SHARED, Pins, merge, pin, release
from peerdisco_dht.keys import key_of_node, node_of_key, partition_of_key
from peerdisco_dht.layout.layout import Placement, decode_layout
from peerdisco_dht.registers.messages import Accept, Ballot, Refusal, RegisterValue, Session

pytestmark = pytest.mark.ci


@given(cuts=st.lists(st.integers(0, 2 * CHUNK_BYTES + 5), max_size=8), seed=st.integers())
def test_the_id_does_not_depend_on_how_a_stream_is_cut(cuts, seed):
    data = random.Random(seed).randbytes(2 * CHUNK_BYTES + 5)
    chunker, out = Chunker(), bytearray()
    start = 0
    for end in [*sorted(cuts), len(data)]:
        for parts in chunker.push(data[start:end]):
            assert sum(map(len, parts)) == CHUNK_BYTES
            out += b"".join(parts)
        start = end
    out += b"".join(chunker.finish())
    assert bytes(out) == data
    assert chunker.chunk_list() == chunk_list_of(data)


def test_blob_id_depends_on_content_and_size():
    chunks = chunk_list_of(b"hello")
    assert check_id(chunks.id) == chunks.id
    assert chunks.matches(chunks.id)
    assert not ChunkList(6, chunks.hashes).matches(chunks.id)
    assert not ChunkList(5, chunks.hashes * 2).matches(chunks.id)
    assert chunks.verifies(0, b"hello")
    assert not chunks.verifies(0, b"hellO")
    assert partition_of_blob(chunks.id) == partition_of_key(key_of_blob(chunks.id))
    assert partition_of_blob(chunks.id) == int(chunks.id[3:6], 16)
    for bad in ("", "b3-", chunks.id[:-1], chunks.id.upper(), chunks.id + "\n", "../../etc"):
        with pytest.raises(BadName):
            check_id(bad)


def test_node_ids_are_printed_in_base32():
    key = bytes(range(20))
    assert key_of_node(node_of_key(key)) == key
    for bad in ("", "a", "A1" * 16, "ä" * 32):
        with pytest.raises(BadMessage):
            key_of_node(bad)


def test_a_pin_that_was_released_stays_released():
    ours = Pins((pin("job-1", "a"), pin("job-2", "b")))
    left = release(ours, "job-1")
    assert left == Pins(("job-2/b",), ("job-1/a",))
    assert merge(left, ours) == merge(ours, left) == left
    assert release(left, "job-2").live == ()
    assert merge(release(left, "job-2"), Pins((pin("job-2", "c"),))).live == ("job-2/c",)


def test_pins_are_one_per_owner_and_collapse_into_a_shared_pin_beyond_the_limit():
    pins = Pins()
    for number in range(LIVE_MAX + 1):
        pins = merge(pins, Pins((pin("", f"{number}"),)))
    assert pins.live == ("/0",)
    for number in range(LIVE_MAX + 1):
        pins = merge(pins, Pins((pin(f"job-{number}", "x"),)))
    assert pins.live == (SHARED,)
    assert merge(pins, Pins((pin("late", "y"),))).live == (SHARED,)
    assert release(pins, "job-3").live == (SHARED,)
    pins = Pins()
    for number in range(GONE_MAX + 5):
        pins = release(merge(pins, Pins((pin("one", f"{number:03}"),))), "one")
    assert len(pins.gone) == GONE_MAX


def targets(replica_set, nodes, alive, me="a", durability=Durability.QUORUM):
    return choose_targets(
        "blob", me, tuple(replica_set), tuple(nodes), tuple(alive), lambda n: n, 3, durability
    )


def test_a_put_asks_the_replica_set_and_keeps_the_others_as_spares():
    chosen = targets("abc", "abcdef", "abcdef")
    assert chosen.now == ("a", "b", "c")
    assert sorted(chosen.spares) == ["d", "e", "f"]
    assert (chosen.copies, chosen.zones) == (2, 2)
    assert not chosen.satisfied(["a"], str)
    assert chosen.satisfied(["a", "c"], str)
    assert not chosen.satisfied(["a", "c"], lambda node: "one zone")


def test_living_nodes_replace_dead_replicas_the_writer_first():
    chosen = targets("bcd", "abcdef", "aef")
    assert chosen.now[0] == "a"
    assert len(chosen.now) == 2
    assert chosen.spares[-3:] == ("b", "c", "d")
    alone = targets("a", "a", "a")
    assert (alone.now, alone.copies, alone.zones) == (("a",), 1, 1)


def test_durability_decides_how_many_copies_are_waited_for():
    local = targets("bcd", "abcd", "abcd", durability=Durability.LOCAL)
    assert (local.now, local.copies) == (("a", "b", "c", "d"), 1)
    everybody = targets("bcd", "abcd", "abc", durability=Durability.ALL)
    assert (everybody.now, everybody.copies) == (("b", "c", "d"), 3)


GOLDEN = [
    (
        Layout(2, (StorageNode("n", "z"),), ("n",), 3, 2, (Placement(1, (), 3),)),
        "8b 02 81 84616e617a01627570 81616e 03 02 81 8401800300 80 00 00 8400000080 80",
    ),
    (
        Accept("r/x", Ballot(1, "n"), b"v", Ballot(2, "n"), True),
        "87 66616363657074 63722f78 8201616e 4176 8202616e f5 f4",
    ),
    (
        RegisterValue(3, b"d", (Session("s", 1, (2,), (3,), (Refusal(2, "no", 3),), 7),)),
        "84 03 4164 81 86 6173 01 8102 8103 81 8302626e6f03 07 f6",
    ),
    (
        Keep("b3-", Pins(("o/1",), ()), b"d"),
        "86 6362332d 82 81636f2f31 80 4164 fb0000000000000000 00 f4",
    ),
    (
        BlobRow(1, Where.FILE, Role.REPLICA, Pins(("o/1",)), 2.5, 3, Trashed(4, 0.5)),
        (
            "8a016466696c65677265706c6963618281636f2f3180 fb4004000000000000 03"
            " 8204fb3fe000000000000000 f4 f4"
        ),
    ),
]


@pytest.mark.parametrize(("message", "golden"), GOLDEN, ids=lambda value: type(value).__name__)
def test_wire_encoding_of_every_message_is_unchanged(message, golden):
    assert encode(message).hex() == golden.replace(" ", "")
    assert decode(encode(message), type(message)) == message


def test_a_blob_row_of_an_earlier_release_is_read():
    ((row, golden),) = (pair for pair in GOLDEN if isinstance(pair[0], BlobRow))
    assert decode(bytes.fromhex("88" + golden[2:-2]), BlobRow) == row


def test_a_layout_of_an_earlier_release_is_read():
    (layout,) = (message for message, _ in GOLDEN if isinstance(message, Layout))
    stored = bytes.fromhex("87028184616e617a01627570 81616e 0302 81 8301 80 03 80")
    assert layout == decode_layout(stored)


@pytest.mark.parametrize("data", [b"", b"\xff", b"\x01", b"\x81\x81", b"\x9f" * 3000])
def test_invalid_bytes_raise_bad_message(data):
    with pytest.raises(BadMessage):
        decode(data, Layout)
