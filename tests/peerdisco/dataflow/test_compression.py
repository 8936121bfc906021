"""Compressed files of every kind: read whole, refused by kind, and never shortened in silence."""

import bz2
import gzip
import io
import lzma
import random
import tarfile
import tracemalloc
import zipfile
import zlib
from collections.abc import Callable
from compression import zstd

import pytest

from peerdisco.dataflow.errors import CorruptRecords, UnreadableKind
from peerdisco.dataflow.texts.compression import is_compressed, is_damage, open_decompressed
from peerdisco.dataflow.texts.streams import HEAD_BYTES, rewind

Compress = Callable[[bytes], bytes]

TEXT = b"".join(b"line %d\n" % number for number in range(50_000))


def zstd_frame(data):
    """As the command writes it, which does not know the size before."""
    compressor = zstd.ZstdCompressor(options={zstd.CompressionParameter.checksum_flag: 1})
    return compressor.compress(data) + compressor.flush()


def lz4(data):
    frame = pytest.importorskip("lz4.frame")
    return frame.compress(data, content_checksum=True)


def lzma_alone(data):
    return lzma.compress(data, format=lzma.FORMAT_ALONE)


def zipped(members):
    file = io.BytesIO()
    with zipfile.ZipFile(file, "w", zipfile.ZIP_DEFLATED) as archive:
        for name, data in members.items():
            archive.writestr(name, data)
    return file.getvalue()


def tarred(name, data, form=tarfile.PAX_FORMAT):
    file = io.BytesIO()
    with tarfile.open(fileobj=file, mode="w", format=form) as archive:
        info = tarfile.TarInfo(name)
        info.size = len(data)
        archive.addfile(info, io.BytesIO(data))
    return file.getvalue()


STREAMS = pytest.mark.parametrize(
    "compress", [gzip.compress, bz2.compress, lzma.compress, zstd_frame, lz4]
)


def text_of(data, name=""):
    return open_decompressed(data[:HEAD_BYTES], io.BytesIO(data), name).read()


@pytest.mark.quick("-zstd_frame")
@pytest.mark.parametrize(
    "compress",
    [
        gzip.compress,
        bz2.compress,
        lzma.compress,
        lzma_alone,
        zstd_frame,
        zstd.compress,
        lz4,
        lambda data: zipped({"text": data}),
        lambda data: zipped({"folder/text": data, "__MACOSX/text": b"\0\5\x16\7"}),
        lambda data: gzip.compress(gzip.compress(data)),
    ],
)
@pytest.mark.parametrize("text", [TEXT, b"", b"x"])
def test_every_supported_compression_format_is_decompressed(compress, text):
    data = compress(text)
    assert is_compressed(data[:HEAD_BYTES])
    assert text == text_of(data)


@pytest.mark.ci
@STREAMS
def test_streams_that_follow_each_other_are_one_text(compress):
    data = b"".join(compress(b"record %d\n" % number) for number in range(20))
    assert b"".join(b"record %d\n" % number for number in range(20)) == text_of(data)


@pytest.mark.quick
@pytest.mark.parametrize("compress", [gzip.compress, bz2.compress, lzma.compress])
def test_zeros_between_and_after_streams_are_padding(compress):
    assert b"ab" == text_of(compress(b"a") + bytes(512) + compress(b"b") + bytes(100_000))


@pytest.mark.ci
@STREAMS
def test_one_damaged_stream_of_many_is_an_error(compress):
    streams = [compress(b"record %d\n" % number * 50) for number in range(20)]
    for place in range(len(streams[5])):
        data = bytearray(streams[5])
        data[place] ^= 0x55
        try:
            text = text_of(b"".join([*streams[:5], bytes(data), *streams[6:]]))
        except CorruptRecords:
            continue
        # A few bits mean nothing, such as the time in the head of gzip.
        assert text == b"".join(b"record %d\n" % number * 50 for number in range(20))


@pytest.mark.ci
@STREAMS
def test_a_file_that_was_cut_short_never_looks_complete(compress):
    first, second = compress(b"one\n" * 100), compress(b"two\n" * 100)
    for size in range(1, len(second)):
        with pytest.raises(CorruptRecords):
            text_of(first + second[:size])


@pytest.mark.ci
@STREAMS
@pytest.mark.parametrize("garbage", [b"\n", b"and so on, and so on, and so on\n", b"\0\0\0x"])
def test_what_follows_the_last_stream_is_an_error(compress, garbage):
    with pytest.raises(CorruptRecords):
        text_of(compress(b"one\n") + garbage)


@pytest.mark.quick
def test_a_damaged_zip_archive_is_an_error():
    data = zipped({"text": TEXT})
    changed = bytearray(data)
    changed[len(data) // 2] ^= 0x55
    for damaged in (bytes(changed), data[:-30], data[: len(data) // 2]):
        with pytest.raises(CorruptRecords):
            text_of(damaged)


@STREAMS
def test_memory_is_bounded_however_well_a_text_compresses(compress):
    data = compress(b"\n" * 40_000_000)
    tracemalloc.start()
    try:
        file = open_decompressed(data[:HEAD_BYTES], io.BytesIO(data))
        size = 0
        while block := file.read(1 << 16):
            size += len(block)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert 40_000_000 == size
    assert peak < 16 << 20  # of which LZMA's dictionary takes 8 MiB


@pytest.mark.quick
def test_a_large_window_is_read_up_to_a_limit_and_refused_beyond_it():
    def long(log):
        compressor = zstd.ZstdCompressor(options={zstd.CompressionParameter.window_log: log})
        return compressor.compress(TEXT) + compressor.flush()

    assert TEXT == text_of(long(28))
    with pytest.raises(UnreadableKind, match=r"takes 512 MiB .* `zstd --long=28`"):
        text_of(long(29))


@pytest.mark.quick
def test_a_dictionary_that_takes_too_much_memory_is_refused():
    data = bytearray(lzma_alone(b"one\n"))
    data[1:5] = (1 << 29).to_bytes(4, "little")
    with pytest.raises(UnreadableKind, match="more than the limit of 256 MiB"):
        text_of(bytes(data))


@pytest.mark.quick
def test_a_decompressed_text_can_be_read_from_any_place():
    file = open_decompressed(b"\x1f\x8b", io.BytesIO(gzip.compress(TEXT)))
    rng = random.Random(1)
    for _ in range(20):
        place = rng.randrange(len(TEXT))
        assert place == file.seek(place) == file.tell()
        assert TEXT[place : place + 100] == file.read(100)
    assert len(TEXT) - 5 == file.seek(-5, io.SEEK_END)
    assert TEXT[-5:] == file.read()
    assert file.seekable()
    assert not open_decompressed(b"\x1f\x8b", rewind(b"", Once(gzip.compress(TEXT)))).seekable()


class Once(io.BytesIO):
    """A file that is read once, as a pipe."""

    def seekable(self):
        return False


REFUSED = {
    "a tar": (tarred("words", b"one\n"), "tar archive; `peerdisco ddfs push -x`"),
    "an old tar": (tarred("words", b"one\n", tarfile.USTAR_FORMAT), "tar archive"),
    "a tar.gz": (gzip.compress(tarred("words", b"one\n")), "tar archive"),
    "a tar.xz": (lzma.compress(tarred("words", b"one\n")), "tar archive"),
    "a zip of two": (zipped({"a": b"one\n", "b": b"two\n"}), r"zip archive \(a, b\).*unzip"),
    "a zip of no text": (zipped({"image": bytes(range(256))}), r"zip archive \(image\)"),
    "an empty zip": (zipped({}), r"zip archive \(empty\)"),
    "a .Z": (b"\x1f\x9d\x90the rest", "compress.*gzip -d"),
    "a 7z": (b"7z\xbc\xaf\x27\x1cthe rest", "7-Zip archive"),
    "a rar": (b"Rar!\x1a\x07\x01\x00the rest", "RAR archive"),
    "snappy": (b"\xff\x06\x00\x00sNaPpYthe rest", "Snappy"),
}


@pytest.mark.quick
@pytest.mark.parametrize("kind", REFUSED)
def test_unsupported_formats_are_refused_with_advice(kind):
    data, words = REFUSED[kind]
    assert is_compressed(data[:HEAD_BYTES])
    with pytest.raises(UnreadableKind, match=words) as refusal:
        text_of(data)
    assert not is_damage(refusal.value)


@pytest.mark.quick
def test_a_reader_that_knows_archives_gets_them_as_they_are():
    data = zipped({"a": b"one\n", "b": b"two\n"})
    file = open_decompressed(data[:HEAD_BYTES], io.BytesIO(data), archives=True)
    assert ["a", "b"] == zipfile.ZipFile(file).namelist()
    data = gzip.compress(tarred("words", b"one\n"))
    file = open_decompressed(data[:HEAD_BYTES], io.BytesIO(data), archives=True)
    with tarfile.open(fileobj=file) as archive:
        assert ["words"] == archive.getnames()


@pytest.mark.quick
def test_brotli_is_detected_by_extension_unless_the_content_is_text():
    data = b"\x8b\x01\x80one\ntwo\n\x03"
    assert not is_compressed(data)
    with pytest.raises(UnreadableKind, match="Brotli"):
        text_of(data, "words.txt.br")
    assert b"demat\n" == text_of(b"demat\n", "words.br")


@pytest.mark.quick
@pytest.mark.parametrize(
    "text",
    [
        b"",
        b"PK is a key\n",
        b"BZh9 is how bzip2 begins\n",
        b"]\n",
        b"7zip, Rar! and LZIP\n",
        "ÿþ\n".encode("latin-1") + b"x" * 600,
        b"0000644 0000000\0" * 40,
    ],
)
def test_text_resembling_a_magic_number_is_not_detected_as_compressed(text):
    assert not is_compressed(text[:HEAD_BYTES])
    assert text == text_of(text)


@pytest.mark.parametrize("method", [zipfile.ZIP_BZIP2, zipfile.ZIP_LZMA])
def test_a_member_of_a_zip_is_read_in_blocks_and_checked(method):
    text, file = b"\n" * (30 << 20), io.BytesIO()
    with zipfile.ZipFile(file, "w", method, compresslevel=1) as archive:
        archive.writestr("text", text)
    data = file.getvalue()
    tracemalloc.start()
    try:
        assert b"\n" == open_decompressed(data[:HEAD_BYTES], io.BytesIO(data)).read(1)
        assert tracemalloc.get_traced_memory()[1] < 20 << 20
    finally:
        tracemalloc.stop()
    assert text == text_of(data)
    with pytest.raises(CorruptRecords, match="checksum"):
        text_of(data.replace(zlib.crc32(text).to_bytes(4, "little"), b"oops"))


@pytest.mark.quick
def test_hadoop_deflate_is_refused_but_text_with_the_same_prefix_is_read():
    with pytest.raises(UnreadableKind, match=r"Hadoop's \.deflate"):
        text_of(zlib.compress(b"".join(b"%d\n" % number for number in range(9000))))
    for text in (b"x^2 + y^2\n", b"x^2 + y^2\n" * 99, b"x\x01y\n"):
        assert text == text_of(text)
