"""Encodes the counts of undelivered notifications, which their sender spreads by gossip."""

from collections.abc import Iterable

from peerdisco_common.codec import Message, decode_or, encode
from peerdisco_common.plural import plural
from peerdisco_gossip import Member

KEY = "webhook"
ERROR_CHARACTERS_MAX = 400
"""A gossip value can take at most 512 bytes. Errors are ASCII, so each character is one byte."""


class Undelivered(Message, frozen=True, array_like=True):
    """Counts the notifications that are being retried (`failing`) or were given up (`dropped`)."""

    failing: int = 0
    dropped: int = 0
    error: str = ""

    def notices(self) -> list[str]:
        """Return the warnings about undelivered webhook messages for `peerdisco status`."""
        sentences = {
            f"{plural(self.failing, 'notification')} not delivered yet: {self.error}": self.failing,
            f"{plural(self.dropped, 'notification')} not delivered, and given up": self.dropped,
        }
        return [
            f"{text}. See `peerdisco webhook show`." for text, count in sentences.items() if count
        ]


def encode_undelivered(failing: int, dropped: int, error: str) -> bytes:
    """Encode the counts of undelivered notifications for gossip, or return b"" if both are 0."""
    undelivered = Undelivered(failing, dropped, error[:ERROR_CHARACTERS_MAX])
    return encode(undelivered) if failing or dropped else b""


def find_undelivered(living: Iterable[Member]) -> Undelivered:
    """Return the counts of undelivered notifications that any of these nodes has announced."""
    announced = (decode_or(member.metadata.get(KEY), Undelivered, None) for member in living)
    return next(filter(None, announced), Undelivered())
