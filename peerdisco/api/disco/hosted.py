"""Which tags would miss a node: those that it has a replica of, or of one of their blobs."""

from __future__ import annotations

from peerdisco.api.failures import translated
from peerdisco_common.urls import BLOB
from peerdisco_dht import Denied, NoSuchTag, Storage, key_of_name
from peerdisco_dht.tags.tags import PREFIX

PAGE = 1000


async def hosted_tags(storage: Storage, node: str) -> list[str]:
    """Their names, in order. Of tags with a read token only the tag itself is looked at."""
    found: list[str] = []
    after: str | None = ""
    with translated("the tags"):
        while after is not None:
            page = await storage.tags.list(after=after, limit=PAGE)
            found += [name for name in page.names if await _is_hosted(storage, name, node)]
            after = page.next or None
    return found


async def _is_hosted(storage: Storage, name: str, node: str) -> bool:
    if node in storage.replica_set(key_of_name(PREFIX + name)):
        return True
    try:
        entries = (await storage.tags.get(name)).urls
    except (NoSuchTag, Denied):
        return False
    blobs = (url.removeprefix(BLOB) for urls in entries for url in urls if url.startswith(BLOB))
    return any(node in storage.blobs.replica_set(blob) for blob in blobs)
