"""Recognizes blobs that contain a serialized job (a job pack) or the files of a run.

The holder of a read-only token must not download such a blob.

Such a token cannot read the tags that list packs, so it does not normally know their blob IDs. This
check stops a caller who has found an ID elsewhere, for example in a report of corruption.
"""

import re
from contextlib import suppress

from peerdisco import jobpack
from peerdisco.spec.reports.run_logs import FILES_MAGIC
from peerdisco_common.urls import JOB_TAG, blob_url
from peerdisco_dht import Storage

HEAD_BYTES = 512
_ARCHIVE = re.compile(rb"[\x83-\x97](?:[\x83-\x97]|\x98.)([\x61-\x77]|\x78.)", re.DOTALL)
"""Matches the CBOR encoding of an `ArchivedJob` up to the job's name, and captures its length."""


async def has_pack(storage: Storage, blob: str, size: int) -> bool:
    """Return True if a blob is a job pack, a job archive that may contain one, or a run's files."""
    if size < len(jobpack.MAGIC):
        return False
    async with storage.blobs.get(blob, offset=0, size=min(size, HEAD_BYTES)) as pieces:
        head = b"".join([piece async for piece in pieces])
    if match := _ARCHIVE.match(head):
        # CBOR stores a short string's length in the type byte, and a longer one's in the next byte.
        length = match[1][1] if len(match[1]) == 2 else match[1][0] - 0x60
        name = head[match.end() :][:length].decode(errors="replace")
        if jobpack.NAME.fullmatch(name):
            with suppress(LookupError, PermissionError):
                return blob_url(blob) in (await storage.tags.get(JOB_TAG + name)).urls[0]
    return head.startswith((jobpack.MAGIC[:-1], FILES_MAGIC))
