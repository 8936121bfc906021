"""Uploads a large request body to one node, resuming after broken connections.

The client gives the upload a name. When the connection breaks, the client asks the node how much
has arrived, and sends the rest. If the node is gone or has abandoned the upload, the session starts
again on the next node. `peerdisco.node.api.storage.uploads` is the server side.
"""

import io
import secrets
import threading
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, closing, nullcontext
from dataclasses import replace
from http import HTTPStatus
from http.client import HTTPResponse
from typing import BinaryIO

import msgspec

from peerdisco.client.transport.connection import (
    NETWORK_ERRORS,
    Connection,
    NodeRequest,
    remaining_length,
)
from peerdisco.client.transport.liveness import DEAD_AFTER_S, NodeUnresponsive
from peerdisco_common.rest.messages import UPLOAD_HEADER, UploadView

RESUMABLE_BYTES_MIN = 4 << 20
"""The minimum size of a resumable upload. A smaller body is simply sent again."""
RESUMES_WITHOUT_PROGRESS_MAX = 3
QUERY_TIMEOUT_S = 5.0
QUERY_PAUSE_S = 0.5
QUERY_WAIT_S_MAX = 120.0
"""The maximum time to retry an unresponsive node. Nodes keep partial uploads for longer."""

_BROKEN = (HTTPStatus.REQUEST_TIMEOUT, HTTPStatus.NOT_FOUND, HTTPStatus.CONFLICT)
"""The statuses of an interrupted upload: timed out, dropped, or at another offset."""

type Attempt = Callable[[NodeRequest], tuple[Connection, HTTPResponse]]


def send(attempt: Attempt, request: NodeRequest) -> tuple[Connection, HTTPResponse]:
    """Upload a blob and return the node's response. Raises one of NETWORK_ERRORS."""
    body = request.body
    with io.BytesIO(body) if isinstance(body, bytes) else body() as content:
        start = content.tell()
        total = remaining_length(content)

        def body_from(offset: int) -> Callable[[], AbstractContextManager[BinaryIO]]:
            """Return a function that opens the body at an offset, without closing it afterwards."""

            def open_body() -> AbstractContextManager[BinaryIO]:
                content.seek(start + offset)
                return nullcontext(content)

            return open_body

        if total < RESUMABLE_BYTES_MIN:
            small = body if isinstance(body, bytes) else body_from(0)
            return attempt(replace(request, body=small))
        name = secrets.token_hex(16)
        headers = {**request.headers, UPLOAD_HEADER: name}
        put = replace(request, body=body_from(0), headers=headers, fresh=True, is_bulk=True)
        upload = replace(request, path=f"/api/v1/uploads/{name}", fresh=True)
        started = time.monotonic()
        reached = resumes = 0
        while True:
            try:
                connection, response = attempt(put)
                if response.status not in (_BROKEN if put.method == "PUT" else _BROKEN[:1]):
                    return connection, response
                connection.close()
                broken: Exception = ConnectionError(
                    f"the upload was interrupted: {response.reason}"
                )
            except NETWORK_ERRORS as error:
                broken = error
            if content.tell() == start:
                raise broken  # nothing was sent, so try the next node
            # Restarting the upload takes as long as it took so far: waiting longer does not pay.
            wait_s = time.monotonic() - started
            if isinstance(broken, NodeUnresponsive):
                wait_s -= 2 * DEAD_AFTER_S  # this time was spent waiting, not sending
                if wait_s < 0:
                    raise broken
            elif isinstance(broken, TimeoutError):
                wait_s -= request.timeout_s
            size = _received_bytes(attempt, upload, wait_s)
            if size is None or resumes == RESUMES_WITHOUT_PROGRESS_MAX:
                raise broken
            # A node that has all bytes is replicating them, which may take any time.
            resumes = 0 if size > reached or size == total else resumes + 1
            reached = size
            path = f"{upload.path}?offset={size}"
            put = replace(upload, method="PUT", path=path, body=body_from(size), is_bulk=True)


def _received_bytes(attempt: Attempt, upload: NodeRequest, wait_s: float) -> int | None:
    """Return how many bytes of an upload the node has, or None if the node cannot tell."""
    query = replace(upload, method="POST", body=b"", timeout_s=QUERY_TIMEOUT_S)
    deadline = time.monotonic() + min(wait_s, QUERY_WAIT_S_MAX)
    while True:
        try:
            connection, response = attempt(query)
            with closing(connection):
                data = response.read()
        except ConnectionRefusedError:
            return None  # the node has stopped, and its partial upload is lost
        except NETWORK_ERRORS:
            if time.monotonic() > deadline:
                return None
            threading.Event().wait(QUERY_PAUSE_S)
            continue
        if response.status != HTTPStatus.OK:
            return None
        return msgspec.json.decode(data, type=UploadView).size
