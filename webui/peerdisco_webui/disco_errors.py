"""Formats errors as Disco did, with a status code and a line of text.

Errors that also existed in Disco keep Disco's wording, because programs display and compare it.
Other errors use the status and the message from `peerdisco_common.rest.errors`.
"""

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
    """An error that is sent with exactly the status code and the text that Disco used."""

    def __init__(self, status: int, text: str) -> None:
        super().__init__(text)
        self.status = status


def disco_error_response(error: ApiError) -> web.Response:
    """Convert an error into a plain-text response for Disco's clients, which retry only a 503."""
    status = error.status
    text = error.detail
    headers = {"Cache-Control": "no-store"}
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
