"""Encodes and parses the frames of Disco's worker protocol.

The format is the same in both directions. Pure: it does no I/O and reads no clock.

    <NAME> SP <LENGTH> SP <PAYLOAD> LF

The payload is JSON, and LENGTH its size in bytes. Third-party workers parse responses naively, so
each is written in one piece, and its JSON is ASCII without white space.
"""

import json
import re
from typing import Any, NamedTuple

import msgspec

NAME_BYTES_MAX = 10
LENGTH_DIGITS_MAX = 10
PAYLOAD_BYTES_MAX = 100 << 20
SHOWN_BYTES = 60

_HEAD = re.compile(rb"([^ \n]{1,10}) ([0-9]{1,10}) ")
_HEAD_BYTES_MAX = NAME_BYTES_MAX + LENGTH_DIGITS_MAX + 2


class WorkerFrame(NamedTuple):
    """One message of the worker protocol, as received from a worker.

    Attributes:
        number: The position among the worker's frames, from 1.
        name: The kind of frame, such as `INPUT`.
        payload: JSON, still encoded.
    """

    number: int
    name: str
    payload: bytes


class BadFrame(ValueError):
    """A worker wrote something that is not a frame. Nothing after it can be parsed."""


def encode_frame(name: str, payload: object = "") -> bytes:
    """Encode a message name and a JSON payload as one frame of the worker protocol."""
    # Only strings, such as paths, still contain spaces; some workers split a response at each.
    data = json.dumps(payload, separators=(",", ":")).replace(" ", r"\u0020").encode()
    return b"%s %d %s\n" % (name.encode(), len(data), data)


class FrameReader:
    """Parses frames incrementally from a stream of bytes."""

    def __init__(self) -> None:
        self._data = bytearray()
        self._head: tuple[str, int] | None = None
        self.count = 0

    @property
    def has_partial_frame(self) -> bool:
        return bool(self._data) or self._head is not None

    def feed(self, data: bytes) -> None:
        self._data += data

    def next(self) -> WorkerFrame | None:
        """Return the next frame, or None if it is still incomplete. Raises BadFrame."""
        if self._head is None:
            self._head = self._read_head()
        if self._head is None:
            return None
        name, size = self._head
        if len(self._data) <= size:
            return None
        if self._data[size : size + 1] != b"\n":
            raise self._bad(
                f"invalid_body: no line feed follows the {size} bytes of the {name} payload"
            )
        payload = bytes(self._data[:size])
        del self._data[: size + 1]
        self._head = None
        self.count += 1
        return WorkerFrame(self.count, name, payload)

    def rest(self) -> bytes:
        """Return the buffered bytes that have not been parsed yet."""
        return bytes(self._data)

    def _read_head(self) -> tuple[str, int] | None:
        start = bytes(self._data[:_HEAD_BYTES_MAX])
        head = _HEAD.match(start)
        if head is None:
            name, blank, length = start.partition(b" ")
            if len(name) > NAME_BYTES_MAX or b"\n" in name or (blank and not name):
                raise self._bad(
                    "invalid_type: a frame begins with a name of 1-10 bytes and a space"
                )
            if length.strip(b"0123456789") or len(length) > LENGTH_DIGITS_MAX:
                raise self._bad("invalid_length: a number of 1-10 digits and a space must follow")
            return None
        size = int(head[2])
        if size > PAYLOAD_BYTES_MAX:
            raise self._bad(f"message_too_big: a payload has at most {PAYLOAD_BYTES_MAX} bytes")
        del self._data[: head.end()]
        return head[1].decode("ascii", "backslashreplace"), size

    def _bad(self, reason: str) -> BadFrame:
        shown = bytes(self._data[:SHOWN_BYTES])
        return BadFrame(f"frame {self.count + 1} of the worker is invalid: {reason}; got {shown!r}")


def text_of(frame: WorkerFrame) -> Any:
    """Decode a frame's JSON payload leniently, allowing invalid UTF-8 and control characters."""
    try:
        value = json.loads(frame.payload.decode(errors="surrogateescape"), strict=False)
    except (ValueError, RecursionError) as error:
        raise ValueError(f"Payload is not valid JSON: {error}") from None
    if not isinstance(value, str):
        return value
    try:
        return value.encode(errors="surrogateescape").decode(errors="backslashreplace")
    except UnicodeEncodeError:  # an escaped lone surrogate
        return value.encode(errors="backslashreplace").decode()


def payload_of(frame: WorkerFrame) -> Any:
    """Decode a frame's JSON payload. Raises ValueError if it is invalid."""
    try:
        return msgspec.json.decode(frame.payload)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise ValueError(f"Payload is not valid JSON: {error}") from None
