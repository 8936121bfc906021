"""What targets make of the fuzzer's bytes: choices, values, mutations, and pieces of any size."""

import io
import struct
from random import Random
from zlib import crc32

from cbor2 import CBORTag

CBOR_TAGS = (0, 1, 2, 3, 4, 5, 25, 28, 29, 30, 35, 36, 37, 52, 54, 100, 256, 258, 260, 1004, 43000)
NUMBERS = (0, 1, -1, 255, 4095, 4096, 2**31, 2**61 - 1, 2**62, 2**63 - 1, 2**63, -(2**63), 10**40)
FLOATS = (0.0, -0.0, 1.0, 0.5, 2.0**63, float("inf"), float("-inf"), float("nan"))
TEXTS = ("", "a", "a\0", "\u00e9", "\U0001f600", "http://host/a", "http://host/b", "x" * 257)


class Choices:
    """Reads bytes as a series of decisions, so that a small mutation changes few of them.

    After the last byte, every decision is the first one.
    """

    def __init__(self, data):
        self._file = io.BytesIO(data)

    def take(self, size):
        return self._file.read(size)

    def rest(self):
        return self._file.read()

    def below(self, end):
        return int.from_bytes(self.take(1 if end <= 256 else 2), "little") % end

    def among(self, options):
        return options[self.below(len(options))]

    def some(self, make, count_max):
        return [make() for _ in range(self.below(count_max + 1))]

    def integer(self):
        size = self.below(12)
        return int.from_bytes(self.take(size), signed=True) if size else self.among(NUMBERS)

    def real(self):
        if self.below(2):
            return struct.unpack("d", self.take(8).ljust(8))[0]
        return self.among(FLOATS)

    def text(self):
        return self.among(TEXTS) + self.take(self.below(12)).decode(errors="ignore")

    def binary(self):
        return self.among(TEXTS).encode() + self.take(self.below(12))

    def constant(self):
        return self.among((None, True, False))

    def scalar(self):
        return self.among((self.integer, self.text, self.real, self.binary, self.constant))()

    def value(self, depth=3):
        """A scalar, or tuples, lists and dictionaries of them."""
        kind = self.among((None, None, None, tuple, list, dict)) if depth else None
        if kind is None:
            return self.scalar()
        parts = self.some(lambda: self.value(depth - 1), 3)
        return {self.text(): part for part in parts} if kind is dict else kind(parts)

    def tagged(self):
        """A value that may have a tag of CBOR, for which decoders run code of their own."""
        tag = self.among((None,) * len(CBOR_TAGS) + CBOR_TAGS)
        return self.value() if tag is None else CBORTag(tag, self.value())

    def replace_part(self, tree, new):
        """Change or drop one part of nested lists and dictionaries, in place."""
        place = self.among(list(tree) if isinstance(tree, dict) else range(len(tree)))
        if isinstance(tree[place], tuple):
            tree[place] = list(tree[place])
        if isinstance(tree[place], list | dict) and tree[place] and self.below(4):
            self.replace_part(tree[place], new)
        elif self.below(8) == 7 and len(tree) > 1:
            del tree[place]
        else:
            tree[place] = new


def noise(count, size):
    """Seeds for a target that reads its input as choices."""
    return [Random(number).randbytes(size) for number in range(count)]


def mutated(data, random):
    """The data with a few bytes changed, removed, inserted or repeated."""
    changed = bytearray(data)
    for _ in range(random.randint(1, 3)):
        start, size = random.randint(0, len(changed)), random.choice((1, 1, 1, 2, 8))
        other = random.randint(0, len(data))
        new = random.choice((b"", random.randbytes(size), data[other : other + size]))
        changed[start : start + random.choice((0, size, size))] = new
    return bytes(changed)


def pieces(data):
    """The data cut into pieces, whose sizes depend on nothing but the data."""
    random, file = Random(crc32(data)), io.BytesIO(data)
    size_max = random.choice((3, 30, 300))
    return iter(lambda: file.read(random.randint(1, size_max)), b"")


def arriving(data):
    """A file that gets its data in pieces, as from a socket."""
    return io.BufferedReader(_Pieces(data))


class _Pieces(io.RawIOBase):
    def __init__(self, data):
        self._pieces, self._held = pieces(data), b""

    def readable(self):
        return True

    def readinto(self, buffer):
        held = self._held or next(self._pieces, b"")
        size = min(len(buffer), len(held))
        buffer[:size], self._held = held[:size], held[size:]
        return size


def until_error(items, errors):
    """The items before one of these errors, and that error or None."""
    taken = []
    try:
        for item in items:
            taken.append(item)
    except errors as error:
        return taken, error
    return taken, None
