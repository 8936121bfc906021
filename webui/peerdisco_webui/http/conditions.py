"""Conditional requests and range requests for tags and blobs (RFC 9110, sections 13 and 14).

A tag's ETag is its version in quotes, and a blob's ETag is its ID. Both are strong ETags.
"""

import re
from collections.abc import Mapping

from aiohttp import hdrs, web

from peerdisco_common.rest.errors import BadRequest, PreconditionFailed, RangeNotSatisfiable

ANY = "*"
_ETAG = re.compile(r'(W/)?"([\x21\x23-\x7e\x80-\xff]*)"')
_LIST = re.compile(rf"\s*(?:{_ETAG.pattern}\s*(?:,\s*|$))*")
_RANGE = re.compile(r"bytes=\s*(?:(\d{1,18})-(\d{0,18})|-(\d{1,18}))\s*", re.ASCII | re.IGNORECASE)
TAGS_MAX = 100
"""The maximum number of ETags in one header."""


def not_modified(headers: Mapping[str, str], current: str) -> bool:
    """Return True if the `If-None-Match` header matches the current ETag, by weak comparison."""
    condition = headers.get("If-None-Match")
    if condition is None:
        return False
    return condition.strip() == ANY or current in [tag for _, tag in _parse_etags(condition)]


def check_match(headers: Mapping[str, str], current: str) -> None:
    """Raise PreconditionFailed if `If-Match` does not list the current ETag as a strong ETag.

    A missing header and `*` always match.
    """
    condition = headers.get("If-Match")
    if condition is None or condition.strip() == ANY:
        return
    if current not in [tag for weak, tag in _parse_etags(condition) if not weak]:
        raise PreconditionFailed(f'the precondition failed: the current ETag is "{current}"')


def range_holds(headers: Mapping[str, str], current: str) -> bool:
    """Return True if the `Range` header applies, because `If-Range` is absent or matches."""
    condition = headers.get("If-Range")
    return condition is None or condition.strip() == f'"{current}"'


def byte_range(header: str, size: int) -> tuple[int, int] | None:
    """Parse a `Range` header into (start, end), with the end excluded, for a body of `size` bytes.

    Return None if the whole body should be sent. That includes requests for several ranges, which a
    server may ignore, and for units other than bytes, which it must ignore (RFC 9110, section
    14.2). Raises BadRequest for a malformed range, and RangeNotSatisfiable for a range outside the
    body.
    """
    if "," in header or not header.lower().startswith("bytes="):
        return None
    # Groups 1 and 2 are the ends of `first-last`, and group 3 is the length in `-suffix`.
    match = _RANGE.fullmatch(header)
    if match is None or (match[2] and int(match[2]) < int(match[1])):
        raise BadRequest("unsupported Range header: use `bytes=first-last`")
    first, last, suffix = match.groups()
    if suffix is None:
        start = int(first)
        stop = min(int(last) + 1, size) if last else size
    elif size or not int(suffix):
        start = max(0, size - int(suffix))
        stop = size
    else:
        return None  # a suffix of an empty body is the whole body
    if start >= stop:
        raise RangeNotSatisfiable(size)
    return start, stop


def bytes_response(
    request: web.Request, data: bytes | bytearray, content_type: str
) -> web.Response:
    """Respond with the data, or with the part that the request's `Range` header selects.

    Raises BadRequest or RangeNotSatisfiable for an invalid range.
    """
    requested_range = byte_range(request.headers.get(hdrs.RANGE, ""), len(data))
    if requested_range is None:
        return web.Response(body=bytes(data), content_type=content_type)
    start, stop = requested_range
    range_header = {hdrs.CONTENT_RANGE: f"bytes {start}-{stop - 1}/{len(data)}"}
    part = bytes(data[start:stop])
    return web.Response(status=206, body=part, headers=range_header, content_type=content_type)


def expected_version(headers: Mapping[str, str]) -> int | None:
    """Return the tag version that a conditional write expects, or None if there is no condition.

    The version comes from `If-Match`. `If-None-Match: *` yields 0, which means that the tag must
    not exist. Raises BadRequest for conditions that tag writes do not support.
    """
    match = headers.get("If-Match")
    none_match = headers.get("If-None-Match")
    if match is None and none_match is None:
        return None
    if match is None and none_match is not None and none_match.strip() == ANY:
        return 0
    tags = _parse_etags(match) if match is not None and none_match is None else []
    if len(tags) == 1:
        weak, version = tags[0]
        if not weak and re.fullmatch(r"\d{1,18}", version, re.ASCII):
            return int(version)
    raise BadRequest(
        'unsupported condition: use If-Match with the ETag that you read, as in If-Match: "7", '
        "or If-None-Match: * to create a tag"
    )


def _parse_etags(header: str) -> list[tuple[str, str]]:
    """Parse a list of ETags into pairs of the weak marker (`W/` or empty) and the tag."""
    if _LIST.fullmatch(header) is None:
        raise BadRequest(f"invalid list of ETags: {header[:80]!r}")
    etags = _ETAG.findall(header)
    if len(etags) > TAGS_MAX:
        raise BadRequest(f"too many ETags: at most {TAGS_MAX} are allowed")
    return etags
