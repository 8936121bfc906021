"""Undelivered notifications, which the notifying node announces to all nodes by gossip."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress

from peerdisco_common.codec import BadMessage, Message, decode, encode
from peerdisco_common.plural import plural
from peerdisco_gossip import Member

KEY = "webhook"
ERROR_CHARACTERS_MAX = 400
"""The errors are ASCII, and a gossip value has half a kilobyte at most."""


class Undelivered(Message, frozen=True, array_like=True):
    """The numbers of messages that are being retried and that were given up."""

    failing: int = 0
    dropped: int = 0
    error: str = ""

    def notices(self) -> list[str]:
        """Return the sentences that `peerdisco status` shows."""
        sentences = {
            f"{plural(self.failing, 'notification')} not delivered yet: {self.error}": self.failing,
            f"{plural(self.dropped, 'notification')} not delivered, and given up": self.dropped,
        }
        return [
            f"{text}. See `peerdisco webhook show`." for text, count in sentences.items() if count
        ]


def encode_undelivered(failing: int, dropped: int, error: str) -> bytes:
    """Return the gossip value for these messages, which is empty if there are none."""
    undelivered = Undelivered(failing, dropped, error[:ERROR_CHARACTERS_MAX])
    return encode(undelivered) if failing or dropped else b""


def find_undelivered(living: Iterable[Member]) -> Undelivered:
    """Return the undelivered messages that any of these nodes has announced."""
    for value in filter(None, (member.metadata.get(KEY) for member in living)):
        with suppress(BadMessage):
            return decode(value, Undelivered)
    return Undelivered()
