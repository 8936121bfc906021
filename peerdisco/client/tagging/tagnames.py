"""Parses references to a tag: `name`, `tag://name`, `tag://user:token@host/name`, or a list.

The third form is Disco's way to pass a token with a name. Such a URL is never sent to a node.
"""

import os
import re
from collections.abc import Iterable
from dataclasses import dataclass

from peerdisco.errors import PeerdiscoError
from peerdisco_common.urls import TAG, split_token, tag_name, tag_url

TAG_NAME = re.compile(r"[\w@:-]+")
READ_TOKEN_VARIABLE, WRITE_TOKEN_VARIABLE = "DDFS_READ_TOKEN", "DDFS_WRITE_TOKEN"

type TagLike = str | Iterable[str]
"""A tag's name or URL, or a list of names and URLs from which the first valid one is used."""


class InvalidTag(PeerdiscoError):
    """Raised before any request is sent if an argument is not a valid tag name or URL."""

    exit_code = 2


@dataclass(frozen=True, slots=True)
class TagRef:
    """The bare name of a tag, and the token in its URL, if any."""

    name: str
    token: str | None = None


def parse_tag(tag: TagLike) -> TagRef:
    """Parse the name and the token in a caller's argument. Raises InvalidTag."""
    candidates = [tag] if isinstance(tag, str) else list(tag)
    for candidate in candidates:
        ref = _parse(candidate)
        if ref is not None:
            return ref
    raise InvalidTag(f"invalid tag {_format_candidates(candidates)}: use `name` or `tag://name`")


def istag(text: str) -> bool:
    """Return True if the string starts with `tag://`."""
    return text.startswith(TAG)


def tagname(tag: TagLike) -> str:
    """Extract the plain name from a tag name or URL. Raises InvalidTag if the tag is malformed."""
    return parse_tag(tag).name


def canonizetag(tag: TagLike) -> str:
    """Return a tag's URL in the form `tag://name`, without a host or token.

    Raises InvalidTag if the tag is malformed.
    """
    return tag_url(parse_tag(tag).name)


def relativizetag(tag: TagLike, parent: TagLike) -> str:
    """Return the `tag://name` URL of a tag that `parent` links to.

    Disco added the parent's host to the URL. In peerdisco every node can find every tag, so the
    result has no host. Raises InvalidTag if either argument is malformed.
    """
    parse_tag(parent)
    return canonizetag(tag)


def default_token(*, write: bool) -> str | None:
    """Return the default token: `DDFS_WRITE_TOKEN` for writes, and `DDFS_READ_TOKEN` for reads.

    If there is no read token, the write token is also used for reads, since it allows both.
    """
    write_token = os.environ.get(WRITE_TOKEN_VARIABLE)
    return write_token if write else os.environ.get(READ_TOKEN_VARIABLE, write_token)


def _parse(text: str) -> TagRef | None:
    if not istag(text):
        return TagRef(text) if text and "/" not in text and "://" not in text else None
    place, _, name = tag_name(text).rpartition("/")
    if not name or "/" in place:
        return None
    return TagRef(name, split_token(text)[1])


def _format_candidates(candidates: list[str]) -> str:
    """Format invalid tags for an error message, omitting any part that may be a token."""
    shown = [text.rpartition("@")[2] if "@" in text else text for text in candidates]
    return " or ".join(repr(text[:80]) for text in shown) or "an empty list"
