"""Compressed texts and Disco's own streams: written, read in both ways, and damaged."""

import io
import pickle
import struct
import zlib
from collections import OrderedDict
from compression import zstd
from concurrent.futures import ThreadPoolExecutor

import pytest
import zstandard
from hypothesis import given
from hypothesis import strategies as st

from peerdisco.dataflow import CorruptRecords, UnsafeRecord, read_records
from peerdisco.dataflow.disco_stream import DiscoWriter, is_disco_stream, read_disco
from peerdisco.dataflow.formats import TEXT_CHUNK, detect, text_of
from peerdisco.dataflow.texts.lines import (
    Frames,
    LinesFile,
    LinesStream,
    LinesWriter,
)

pytestmark = pytest.mark.ci


def compressed(*frames):
    file = io.BytesIO()
    writer = LinesWriter(file)
    for frame in frames:
        writer.write(frame)
    writer.close()
    assert writer.size == sum(map(len, frames))
    return file.getvalue()


class Trickle(io.RawIOBase):
    """A file that gives a few bytes at a time, as a network does."""

    def __init__(self, data, step):
        self._file, self._step = io.BytesIO(data), step

    def readable(self):
        return True

    def read(self, size=-1, /):
        return self._file.read(self._step if size < 0 else min(size, self._step))


def stream(data):
    return io.BufferedReader(LinesStream(io.BytesIO(data)))


@given(
    frames=st.lists(st.binary(min_size=1, max_size=2000), max_size=6),
    step=st.integers(1, 50),
    cuts=st.lists(st.integers(0, 9000), max_size=6),
)
def test_a_compressed_text_is_read_from_beginning_to_end_and_from_anywhere(frames, step, cuts):
    text, data = b"".join(frames), compressed(*frames)
    assert detect(data[:16]) is TEXT_CHUNK
    assert io.BufferedReader(LinesStream(Trickle(data, step))).read() == text
    with io.BufferedReader(LinesFile(io.BytesIO(data)), 64) as file:
        for cut in cuts:
            file.seek(min(cut, len(text)))
            assert file.read(100) == text[cut : cut + 100]
        assert file.seek(-min(5, len(text)), io.SEEK_END) == max(0, len(text) - 5)
        assert file.read() == text[max(0, len(text) - 5) :]


@pytest.mark.quick
def test_every_zstd_tool_decompresses_a_compressed_text():
    data = compressed(b"one\n" * 1000, b"two\n")
    reader = zstandard.ZstdDecompressor().stream_reader(io.BytesIO(data), read_across_frames=True)
    assert reader.read() == b"one\n" * 1000 + b"two\n"


@pytest.mark.quick
def test_only_our_own_chunks_are_decoded():
    stored = zstd.compress(b"somebody's own archive")
    for data in (stored, b"", b"text\n"):
        assert detect(data) is not TEXT_CHUNK
    assert text_of(io.BytesIO(compressed(b"a\n", b"bc\n"))).read() == b"a\nbc\n"


@pytest.mark.quick
@pytest.mark.parametrize("place", [20, 40, 60, -1, -6, -12])
def test_damage_is_noticed(place):
    data = bytearray(compressed(b"some text\n" * 50, b"more of it\n" * 50))
    data[place] ^= 0x55
    with pytest.raises(CorruptRecords):
        LinesFile(io.BytesIO(bytes(data))).read()


@pytest.mark.quick
def test_a_compressed_text_that_was_cut_short_never_looks_complete():
    data = compressed(b"some text\n" * 50, b"more of it\n" * 50)
    for size in range(16, len(data), 7):
        with pytest.raises(CorruptRecords):
            LinesFile(io.BytesIO(data[:size])).read()
        with pytest.raises(CorruptRecords):
            stream(data[:size]).read()
    with pytest.raises(CorruptRecords, match="unexpected data after"):
        stream(data + data).read()


def test_threads_may_read_one_compressed_text_together():
    """Each call needs a decompressor of its own: sharing one ends the whole process."""
    blocks = [bytes([letter]) * (1 << 20) for letter in b"abcd"]
    data = compressed(*blocks)
    frames = Frames(lambda start, size: data[start : start + size], len(data))
    starts = [block << 20 for block in range(4)] * 25
    with ThreadPoolExecutor(4) as pool:
        found = pool.map(lambda start: frames.text(start, start + 1), starts)
        assert all(
            text == (start, blocks[start >> 20]) for start, text in zip(starts, found, strict=True)
        )


@pytest.mark.quick
def test_records_of_every_kind_of_chunk_are_read_by_one_function():
    text = "one\nzwölf\r\nthree".encode()
    assert list(read_records(io.BytesIO(compressed(text)))) == ["one\n", "zwölf\n", "three"]
    file = io.BytesIO()
    writer = DiscoWriter(file)
    for record in ("zwölf\n".encode(), ("a", 1), b"\xff\r\n"):
        writer.write(record)
    writer.close()
    assert is_disco_stream(file.getvalue())
    records = list(read_records(io.BytesIO(file.getvalue())))
    assert records == ["zwölf\n", ("a", 1), "\\xff\n"]
    with pytest.raises(CorruptRecords, match="not a record stream"):
        list(read_records(io.BytesIO(b"plain text, and more of it")))


def disco_hunk(data, *, compress):
    """A hunk as Disco 0.5 writes it, put together by hand."""
    stored = zlib.compress(data, 2) if compress else data
    return struct.pack("<BBIQ", 129, compress, zlib.crc32(data), len(stored)) + stored


@pytest.mark.quick
@pytest.mark.parametrize("compress", [True, False])
def test_streams_that_disco_wrote_are_read(compress):
    python2 = b"(U\x05hellop1\nI3\ntp2\n."
    python3 = pickle.dumps(("word", 2), 1) + pickle.dumps("x" * 300, 1)
    data = disco_hunk(python2, compress=compress) + disco_hunk(python3, compress=compress)
    data += disco_hunk(b"", compress=compress)
    expected = [("hello", 3), ("word", 2), "x" * 300]
    assert list(read_disco(io.BytesIO(data), trusted=False)) == expected
    # Disco joins streams by putting one behind the other.
    assert list(read_disco(io.BytesIO(data * 2), trusted=True)) == expected * 2


def test_many_records_make_several_hunks():
    file = io.BytesIO()
    writer = DiscoWriter(file)
    lines = [b"%09d\n" % number * 100 for number in range(3000)]
    for line in lines:
        writer.write(line)
    writer.close()
    assert list(read_disco(io.BytesIO(file.getvalue()), trusted=False)) == [
        line.decode() for line in lines
    ]
    assert writer.size == len(file.getvalue())


@pytest.mark.quick
def test_a_damaged_stream_of_disco_says_where():
    good = disco_hunk(pickle.dumps("a", 1), compress=True)
    bad = bytearray(disco_hunk(pickle.dumps("b", 1), compress=False))
    for data, word in [
        (good + bytes(bad[:-1]), f"truncated in the hunk at byte {len(good)}"),
        (good + bytes(bad[:5]), f"truncated at byte {len(good)}"),
        (good + b"expected a hunk begins here", f"expected a hunk at byte {len(good)}"),
        (good + bytes(bad[:-1]) + b"X", "has a wrong checksum"),
        (disco_hunk(b"U\x01a\x85.", compress=False), "a line has more than its text"),
        (disco_hunk(b"", compress=False)[:-8] + struct.pack("<Q", 1 << 40), "expected a hunk"),
    ]:
        with pytest.raises(CorruptRecords, match=word):
            list(read_disco(io.BytesIO(data), trusted=True))


@pytest.mark.quick
def test_a_short_cbor_list_is_not_detected_as_a_disco_stream():
    assert not is_disco_stream(b"\x81\x01 and whatever else is in the file")
    assert not is_disco_stream(b"\x81\x01\x02")


@pytest.mark.quick
def test_a_binary_number_array_is_not_detected_as_a_disco_stream():
    assert not is_disco_stream(struct.pack("<4q", 129, 1, 2, 3))
    assert not is_disco_stream(struct.pack("<4i", 129, 1, 2, 3))
    assert is_disco_stream(disco_hunk(b"", compress=True))
    assert is_disco_stream(disco_hunk(b"", compress=False))
    assert is_disco_stream(disco_hunk(b"I1\n.", compress=False))


@pytest.mark.quick
def test_an_untrusted_disco_stream_cannot_run_code():
    class Evil:
        def __reduce__(self):
            return print, ("owned",)

    data = disco_hunk(pickle.dumps(Evil(), 1), compress=True)
    with pytest.raises(UnsafeRecord):
        list(read_disco(io.BytesIO(data), trusted=False))
    harmless = disco_hunk(pickle.dumps(OrderedDict(a=1), 1), compress=True)
    assert list(read_disco(io.BytesIO(harmless), trusted=False)) == [OrderedDict(a=1)]
