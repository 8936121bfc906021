"""Recognises blobs that contain a job's pack, which a read-only token must not see.

Such a token cannot read the tags that list them, and so does not learn their ids. This check is for
a caller who has learnt an id anyway, as from a report of damage.
"""

from __future__ import annotations

import re
from contextlib import suppress

from peerdisco import jobpack
from peerdisco_common.urls import JOB_TAG, blob_url
from peerdisco_dht import Storage

HEAD_BYTES = 512
_ARCHIVE = re.compile(rb"[\x83-\x97](?:[\x83-\x97]|\x98.)([\x61-\x77]|\x78.)", re.DOTALL)
"""The CBOR of an `ArchivedJob` up to the job's name: two arrays, and the length of a text."""


async def has_pack(storage: Storage, blob: str, size: int) -> bool:
    """Whether a blob is a pack, or a job's archive, which may contain one."""
    if size < len(jobpack.MAGIC):
        return False
    async with storage.blobs.get(blob, offset=0, size=min(size, HEAD_BYTES)) as pieces:
        head = b"".join([piece async for piece in pieces])
    if found := _ARCHIVE.match(head):
        length = found[1][1] if len(found[1]) == 2 else found[1][0] - 0x60
        name = head[found.end() :][:length].decode(errors="replace")
        if jobpack.NAME.fullmatch(name):
            with suppress(LookupError, PermissionError):
                return blob_url(blob) in (await storage.tags.get(JOB_TAG + name)).urls[0]
    return head.startswith(jobpack.MAGIC[:-1])
