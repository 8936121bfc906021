"""Disco's URLs of blobs and tags, and how tags store them.

A blob's Disco URL has the blob's id where Disco had two digits of a hash:
`disco://HOST/ddfs/vol0/blob/b3-.../NAME$TIME`. A tag stores it after the blob's own URL, which jobs
and garbage collection use. `file_names.py` describes how it carries a file name.
"""

import re
from collections.abc import Sequence
from datetime import UTC, datetime

from peerdisco_common.rest.messages import TagView
from peerdisco_common.urls import BLOB, DISCO, blob_id, blob_url

NO_NAME = "$0-0-0"
"""The suffix in the Disco URL of a blob without a name."""

VOLUME = "vol0"

ALIAS = re.compile(
    DISCO + r"(?P<host>[^/]+)/ddfs/(?P<volume>[^/]+)"
    r"/blob/(?P<blob>b3-[0-9a-f]{64})/(?P<name>[^/]{1,600})"
)


def stored_entry(entry: Sequence[str]) -> tuple[str, ...]:
    """Convert a tag entry (the URLs of one blob) to the form in which it is stored.

    In that form, the `blob:` URL precedes a Disco-style URL of the blob.
    """
    urls: dict[str, None] = {}
    named = False
    for url in entry:
        alias = ALIAS.fullmatch(url)
        if alias is None:
            urls[url] = None
            continue
        urls[blob_url(alias["blob"])] = None
        if not named and not alias["name"].endswith(NO_NAME):
            urls[url] = None
            named = True
    return tuple(urls)


def disco_entry(host: str, entry: Sequence[str]) -> list[str]:
    """Convert a tag entry to the URLs that programs written for Disco expect.

    The URLs of blobs point to `host`.
    """
    aliases = filter(None, map(ALIAS.fullmatch, entry))
    names = {alias["blob"]: alias["name"] for alias in aliases}
    urls = []
    for url in entry:
        blob = blob_id(url)
        if url.startswith(BLOB):
            urls.append(disco_blob_url(host, blob, names.get(blob, blob + NO_NAME)))
        elif ALIAS.fullmatch(url) is None:
            urls.append(url)
    return urls


def disco_blob_url(host: str, blob: str, name: str, volume: str = VOLUME) -> str:
    """Return the Disco-style URL of a blob, with `name` as its file name."""
    return f"{DISCO}{host}/ddfs/{volume}/blob/{blob}/{name}"


def disco_tag_url(host: str, tag: TagView) -> str:
    """Return the Disco-style URL of this version of a tag."""
    return f"{DISCO}{host}/ddfs/vol0/tag/00/{tag_id(tag)}"


def blob_of(url: str) -> str | None:
    """Convert a Disco-style blob URL to a `blob:` URL. Return None for any other URL."""
    alias = ALIAS.fullmatch(url)
    return blob_url(alias["blob"]) if alias is not None else None


def as_disco(tag: TagView) -> dict[str, object]:
    """Convert a tag to Disco's JSON format, leaving its URLs as they are stored."""
    return {
        "version": 1,
        "id": tag_id(tag),
        "last-modified": calendar(tag.modified),
        "urls": [list(entry) for entry in tag.urls],
        "user-data": tag.attributes,
    }


def tag_id(tag: TagView) -> str:
    """Return the Disco-style id of a tag's current version.

    The id changes if and only if the tag changes.
    """
    seconds = int(tag.modified)
    return f"{tag.name}${seconds // 10**6:x}-{seconds % 10**6:x}-{tag.version:x}"


def stamp(now: float) -> str:
    """Format a time as the timestamp suffix that Disco appends to blob names."""
    seconds = int(now)
    micros = int(now * 10**6) % 10**6
    return f"{seconds // 10**6:x}-{seconds % 10**6:x}-{micros:x}"


def calendar(at: float) -> str:
    """Format a timestamp in the date format that Disco uses in tags."""
    return datetime.fromtimestamp(at, UTC).strftime("%Y/%m/%d %H:%M:%S")


def without_port(host: str) -> str:
    """Return a host without its port, for Disco-style URLs. Disco's clients add the port."""
    return re.sub(r":\d+$", "", host)
