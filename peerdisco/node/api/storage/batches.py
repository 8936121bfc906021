"""The routes that upload and download many small blobs in one request.

For a small blob, the HTTP request costs more than the storage does. The blobs of a batch are
ordinary blobs, and pass the same checks as in `blobs.py`.
"""

import asyncio
from bisect import bisect_right
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import accumulate

from aiohttp import web

from peerdisco.node.api.storage.blobs import (
    BLOB_IDS,
    UPLOAD_OPTIONS,
    BlobsApi,
    parse_ids,
)
from peerdisco_common.background import each, loop_time, yield_once
from peerdisco_common.rest.errors import ApiError, BadRequest
from peerdisco_common.rest.messages import (
    BATCH_PATH,
    LISTED_BLOBS_MAX,
    SMALL_BLOB_BYTES_MAX,
    BlobBatch,
    BlobList,
    BlobView,
    FoundBlobs,
)
from peerdisco_webui.http.parameters import USER
from peerdisco_webui.http.routes import Operation
from peerdisco_webui.http.security import Access
from peerdisco_webui.http.wire import json_response, read_json

BODY_BYTES_MAX = 2 << 20
"""The limit on the JSON body of an upload, whose contents are a third larger in Base64."""
PUTS_AT_ONCE = 50
"""Concurrent writes share a sync of the disk."""
USABLE_BYTES_PER_PUT = 16 << 20
"""A batch writes one blob at a time for each 16 MiB of usable disk space.

The check of the free space cannot see the writes in progress. Several batches could otherwise
overrun a nearly full disk together, which would stop the node.
"""
GROUP_S = 0.25
"""The time that the concurrent writes of a batch should take, far less than a call may take."""
GROWTH_MAX = 4
READ_TIMEOUT_S = 5.0
"""A download omits the blobs that it has not read by then, for example from a silent node."""


class BatchesApi:
    """Stores and serves batches of small blobs."""

    def __init__(self, blobs: BlobsApi, usable_bytes: Callable[[], int]) -> None:
        self._blobs = blobs
        self._usable_bytes = usable_bytes

    @Operation(
        "upload_blobs",
        f"POST {BATCH_PATH}",
        Access.WRITE,
        parameters=(*UPLOAD_OPTIONS, USER),
        body=BlobBatch,
        returns={201: BlobList},
    )
    async def _handle_upload(self, request: web.Request) -> web.Response:
        """Store up to 100 blobs from a body of up to 2 MiB, and list them in the same order.

        If the request fails, some of the blobs may have been stored. It is safe to repeat.
        """
        put = self._blobs.prepare_put(request)
        contents = (await read_json(request, BlobBatch, BODY_BYTES_MAX)).contents
        if len(contents) > LISTED_BLOBS_MAX:
            raise BadRequest(f"too many blobs: upload at most {LISTED_BLOBS_MAX} at a time")
        stored: dict[bytes, BlobView] = {}

        async def store(data: bytes) -> None:
            stored[data] = await put(yield_once(data), size=len(data))

        puts_that_fit = max(1, self._usable_bytes() // USABLE_BYTES_PER_PUT)
        for group in _pace(list(dict.fromkeys(contents))):
            await each(group, store, min(PUTS_AT_ONCE, puts_that_fit))
        return json_response(BlobList(blobs=tuple(stored[data] for data in contents)), status=201)

    @Operation(
        "download_blobs",
        f"GET {BATCH_PATH}",
        Access.READ,
        parameters=(BLOB_IDS,),
        returns=FoundBlobs,
    )
    async def _handle_download(self, request: web.Request) -> web.Response:
        """Download up to 100 blobs of up to 64 KiB each.

        The response omits a blob that is larger, missing, unreachable or hidden from the caller.
        Call `download_blob` for such a blob, which returns either its contents or the reason.
        """
        ids = parse_ids(request)
        found: dict[str, bytes] = {}

        async def read(blob_id: str) -> None:
            with suppress(ApiError, OSError):
                blob = await self._blobs.stat_readable(request, blob_id)
                if blob.size <= SMALL_BLOB_BYTES_MAX:
                    found[blob_id] = await self._blobs.read_start(blob_id, blob.size)

        with suppress(TimeoutError):
            async with asyncio.timeout(READ_TIMEOUT_S):
                await each(ids, read)
        return json_response(FoundBlobs(contents=found))


def _pace(contents: list[bytes]) -> Iterator[list[bytes]]:
    """Yield groups of blobs that the caller can store in `GROUP_S`, judged by the previous group.

    The first group has the size of one small blob. A slow link thus never has a longer queue than
    single uploads would cause, and other calls do not time out behind it.
    """
    allowed_bytes: float = SMALL_BLOB_BYTES_MAX
    while contents:
        count = max(1, bisect_right(list(accumulate(map(len, contents))), allowed_bytes))
        began = loop_time()
        yield contents[:count]
        contents = contents[count:]
        growth = GROUP_S / max(loop_time() - began, GROUP_S / GROWTH_MAX)
        allowed_bytes = max(SMALL_BLOB_BYTES_MAX, allowed_bytes * growth)
