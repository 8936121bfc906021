"""Errors in Disco's format: a status code and a line of text.

Errors that Disco had keep its text, since programs show and compare it; others have the status and
the message of `peerdisco_common.rest.errors`.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from aiohttp import hdrs, web

from peerdisco_common.rest.errors import (
    ApiError,
    BadRequest,
    Conflict,
    NotFound,
    TagTokenNeeded,
    Unauthorized,
    Unavailable,
)
from peerdisco_webui.http.wire import CHALLENGES


class Refused(ApiError):
    """An error with Disco's status and text."""

    def __init__(self, status: int, text: str) -> None:
        super().__init__(text)
        self.status = status


def disco_error_response(error: ApiError) -> web.Response:
    """An error as a response for Disco's clients, which retry after a 503 and nothing else."""
    status, text, headers = error.status, error.detail, {"Cache-Control": "no-store"}
    if isinstance(error, TagTokenNeeded):
        text = "Incorrect or missing token."
        headers[hdrs.WWW_AUTHENTICATE] = 'Basic realm="tag"'
    elif isinstance(error, Unauthorized):
        headers[hdrs.WWW_AUTHENTICATE] = CHALLENGES
    elif isinstance(error, Unavailable):
        text = "Temporary server error. Try again."
    elif isinstance(error, BadRequest | Conflict):
        status = 403
    elif status == 405 and not isinstance(error, Refused):
        status, text = 404, "Not found."
    return web.Response(status=status, text=text, headers=headers)


@contextmanager
def existing_tag() -> Iterator[None]:
    """Convert NotFound into Disco's error for a missing tag."""
    try:
        yield
    except NotFound:
        raise Refused(404, "Tag not found.") from None
