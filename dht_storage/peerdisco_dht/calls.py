"""Methods that nodes call on each other, with the types of their requests and responses."""

from __future__ import annotations

from collections.abc import Sequence, Sized
from dataclasses import dataclass
from typing import Generic, TypeVar

from peerdisco_common.codec import BadMessage, Message, decode, encode

Q = TypeVar("Q")
A = TypeVar("A")
T = TypeVar("T")


class Nothing(Message, frozen=True, array_like=True):
    """A request or a response without content; no bytes on the wire."""


NOTHING = Nothing()


@dataclass(frozen=True, slots=True)
class Method(Generic[Q, A]):
    """A method's name, with the types of its request and its response."""

    name: str
    request: type[Q]
    response: type[A]


def pack(message: object) -> bytes:
    """Encode a request or a response."""
    return b"" if message is NOTHING else encode(message)


def unpack(data: bytes, kind: type[T]) -> T:
    """Decode a request or a response; raises BadMessage."""
    return NOTHING if kind is Nothing else decode(data, kind)  # type: ignore[return-value]  # T is Nothing


def complete(peer: str, responses: Sequence[T], requests: Sized) -> Sequence[T]:
    """Return the responses if there is one for each request; raises BadMessage otherwise."""
    if len(responses) != len(requests):
        raise BadMessage(
            f"incomplete response from {peer}: {len(responses)} of {len(requests)} items"
        )
    return responses
