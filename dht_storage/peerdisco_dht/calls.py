"""Typed descriptions of the remote methods that storage nodes call on each other."""

from collections.abc import Sequence, Sized
from dataclasses import dataclass

from peerdisco_common.codec import BadMessage, Message, decode, encode


class Nothing(Message, frozen=True, array_like=True):
    """An empty request or response, which is sent as zero bytes."""


NOTHING = Nothing()


@dataclass(frozen=True, slots=True)
class Method[Q, A]:
    """The name of a remote method, and the types of its request and response."""

    name: str
    request: type[Q]
    response: type[A]


def pack(message: object) -> bytes:
    """Encode the request or response of a remote call as bytes."""
    return b"" if message is NOTHING else encode(message)


def unpack[T](data: bytes, kind: type[T]) -> T:
    """Decode a request or response of the type `kind`. Raises BadMessage if `data` is malformed."""
    return NOTHING if kind is Nothing else decode(data, kind)  # type: ignore[return-value]  # T is Nothing


def complete[T](peer: str, responses: Sequence[T], requests: Sized) -> Sequence[T]:
    """Check that a peer has sent exactly one response per request, and return the responses.

    Raises BadMessage if the counts differ.
    """
    if len(responses) != len(requests):
        raise BadMessage(
            f"incomplete response from {peer}: {len(responses)} of {len(requests)} items"
        )
    return responses
