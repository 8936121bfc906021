"""Connects the exporter to its node, and presents the export's sources as seekable files."""

import io
import os
import socket
from collections.abc import Iterator
from contextlib import suppress
from typing import BinaryIO, cast

from peerdisco.spec.messages.export_messages import (
    READ_BYTES_MAX,
    FromExporter,
    Open,
    Opened,
    Read,
)
from peerdisco_common.codec import LENGTH, decode, encode_frame
from peerdisco_common.range_file import RangeFile

FIRST_READ_BYTES = 256 << 10
"""The size of the first read, enough for most previews. Sequential reads double from there."""


class Link:
    """The exporter's socket to its node. If the node disconnects, the process exits."""

    def __init__(self, connection: socket.socket) -> None:
        self._connection = connection
        self._incoming = connection.makefile("rb")

    def send(self, message: FromExporter) -> None:
        """Send a message to the node. This blocks if the downloading client is not reading."""
        frame = encode_frame(message)
        try:
            self._connection.sendall(frame)
        except OSError:
            os._exit(1)

    def receive(self) -> bytes:
        return self._exactly(*LENGTH.unpack(self._exactly(LENGTH.size)))

    def _exactly(self, size: int) -> bytes:
        with suppress(OSError):
            data = self._incoming.read(size)
            if len(data) == size:
                return data
        os._exit(1)  # A reader could take an exception for the end of a file.


class Sources:
    """Iterates over an export's sources as seekable files, as often as needed."""

    def __init__(self, link: Link, count: int) -> None:
        self._link = link
        self._count = count

    def __iter__(self) -> Iterator[tuple[Opened, BinaryIO]]:
        return map(self.open, range(self._count))

    def open(self, number: int) -> tuple[Opened, BinaryIO]:
        self._link.send(Open(number))
        opened = decode(self._link.receive(), Opened)
        return opened, cast("BinaryIO", io.BufferedReader(_File(self._link, number, opened.size)))

    def files(self) -> Iterator[BinaryIO]:
        """Iterate over the export's source files, skipping empty files."""
        return (file for opened, file in self if opened.size)


class _File(RangeFile):
    stops_at_start = True

    def __init__(self, link: Link, number: int, size: int) -> None:
        self._link = link
        self._number = number
        self.size = size
        self._start = 0
        self._block = memoryview(b"")

    def read_at(self, offset: int, size: int) -> bytes | memoryview:
        if offset >= self.size:
            return b""
        end = self._start + len(self._block)
        if not self._start <= offset < end:
            ahead = 2 * len(self._block) if offset == end else 0
            wanted = min(max(ahead, FIRST_READ_BYTES), READ_BYTES_MAX, self.size - offset)
            self._link.send(Read(self._number, offset, wanted))
            self._block = memoryview(self._link.receive())
            self._start = offset
        return self._block[offset - self._start :][:size]
