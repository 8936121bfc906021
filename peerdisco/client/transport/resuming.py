"""Sends a long body to one node, resuming after broken connections.

The client names the upload. When the connection breaks, it asks the node how much has arrived and
sends the rest. If the node is gone or has abandoned the upload, the session starts again at the
next node. The other side is in `peerdisco.api.uploads`.
"""

from __future__ import annotations

import io
import secrets
import threading
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from dataclasses import replace
from http import HTTPStatus
from http.client import HTTPResponse
from typing import TYPE_CHECKING, BinaryIO

import msgspec

from peerdisco.client.transport.connection import NETWORK_ERRORS, Connection, length_of
from peerdisco.client.transport.liveness import SILENT_S, Vanished
from peerdisco_webui.rest.messages import UPLOAD_HEADER, UploadView

if TYPE_CHECKING:
    from peerdisco.client.transport.session import Request

RESUMABLE_BYTES_MIN = 4 << 20
"""Shorter bodies are simply sent again."""
RESUMES_WITHOUT_PROGRESS_MAX = 3
ASK_TIMEOUT_S = 5.0
ASK_PAUSE_S = 0.5
ASK_PATIENCE_S_MAX = 120.0
"""How long at most a node is asked that does not answer; it keeps an upload for longer."""

_BROKEN = (HTTPStatus.REQUEST_TIMEOUT, HTTPStatus.NOT_FOUND, HTTPStatus.CONFLICT)
"""The node heard nothing for too long; when going on also: it gave up, or has other bytes."""

Attempt = Callable[["Request"], tuple[Connection, HTTPResponse]]


def send(attempt: Attempt, request: Request) -> tuple[Connection, HTTPResponse]:
    """The node's answer to a put of a blob. Raises one of NETWORK_ERRORS."""
    body = request.body
    with io.BytesIO(body) if isinstance(body, bytes) else body() as content:
        start, total = content.tell(), length_of(content)

        def rest(offset: int) -> Callable[[], AbstractContextManager[BinaryIO]]:
            """The body from an offset; it stays open for the next attempt."""

            def opened() -> AbstractContextManager[BinaryIO]:
                content.seek(start + offset)
                return nullcontext(content)

            return opened

        if total < RESUMABLE_BYTES_MIN:
            small = body if isinstance(body, bytes) else rest(0)
            return attempt(replace(request, body=small))
        name = secrets.token_hex(16)
        headers = {**request.headers, UPLOAD_HEADER: name}
        putting = replace(request, body=rest(0), headers=headers, fresh=True)
        upload = replace(request, path=f"/api/v1/uploads/{name}", fresh=True)
        began = time.monotonic()
        reached = resumes = 0
        while True:
            try:
                connection, response = attempt(putting)
                if response.status not in (_BROKEN if putting.method == "PUT" else _BROKEN[:1]):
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
            patience_s = time.monotonic() - began
            if isinstance(broken, Vanished):
                patience_s -= 2 * SILENT_S  # for so long it was not sent but waited
                if patience_s < 0:
                    raise broken
            elif isinstance(broken, TimeoutError):
                patience_s -= request.timeout_s
            size = _ask(attempt, upload, patience_s)
            if size is None or resumes == RESUMES_WITHOUT_PROGRESS_MAX:
                raise broken
            # With all bytes there, the node makes its copies, for however long that takes.
            resumes = 0 if size > reached or size == total else resumes + 1
            reached = size
            path = f"{upload.path}?offset={size}"
            putting = replace(upload, method="PUT", path=path, body=rest(size))


def _ask(attempt: Attempt, upload: Request, patience_s: float) -> int | None:
    """How many bytes the node has; None when it does not answer, or knows nothing of them."""
    asking = replace(upload, method="POST", body=b"", timeout_s=ASK_TIMEOUT_S)
    deadline = time.monotonic() + min(patience_s, ASK_PATIENCE_S_MAX)
    while True:
        try:
            connection, response = attempt(asking)
            try:
                data = response.read()
            finally:
                connection.close()
        except ConnectionRefusedError:
            return None  # the node has ended, and what it had of the body with it
        except NETWORK_ERRORS:
            if time.monotonic() > deadline:
                return None
            threading.Event().wait(ASK_PAUSE_S)
            continue
        if response.status != HTTPStatus.OK:
            return None
        return msgspec.json.decode(data, type=UploadView).size
