"""Conditions and ranges of requests (RFC 9110, sections 13 and 14), as tags and blobs need them.

A tag's ETag is its version in quotes, a blob's is its id: both are strong.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

from aiohttp import hdrs, web

from peerdisco_common.rest.errors import BadRequest, PreconditionFailed, RangeNotSatisfiable

ANY = "*"
_ETAG = re.compile(r'(W/)?"([\x21\x23-\x7e\x80-\xff]*)"')
_LIST = re.compile(rf"\s*(?:{_ETAG.pattern}\s*(?:,\s*|$))*")
_RANGE = re.compile(r"bytes=\s*(?:(\d{1,18})-(\d{0,18})|-(\d{1,18}))\s*", re.ASCII | re.IGNORECASE)
TAGS_MAX = 100


def not_modified(headers: Mapping[str, str], current: str) -> bool:
    """Whether `If-None-Match` matches the current ETag, by weak comparison."""
    wanted = headers.get("If-None-Match")
    if wanted is None:
        return False
    return wanted.strip() == ANY or current in [tag for _, tag in _etags(wanted)]


def check_match(headers: Mapping[str, str], current: str) -> None:
    """Raises PreconditionFailed when `If-Match` names other versions only. Compares strongly."""
    wanted = headers.get("If-Match")
    if wanted is None or wanted.strip() == ANY:
        return
    if current not in [tag for weak, tag in _etags(wanted) if not weak]:
        raise PreconditionFailed(f'the precondition failed: the current ETag is "{current}"')


def range_holds(headers: Mapping[str, str], current: str) -> bool:
    """Whether a `Range` applies: `If-Range` may restrict it to another version."""
    wanted = headers.get("If-Range")
    return wanted is None or wanted.strip() == f'"{current}"'


def byte_range(header: str, size: int) -> tuple[int, int] | None:
    """The range of a `Range` header as (start, end), end exclusive; None for all.

    Several ranges may be ignored, and units other than bytes must be (section 14.2). Raises
    BadRequest and RangeNotSatisfiable.
    """
    if "," in header or not header.lower().startswith("bytes="):
        return None
    found = _RANGE.fullmatch(header)
    if found is None or (found[2] and int(found[2]) < int(found[1])):
        raise BadRequest("unsupported Range header: use `bytes=first-last`")
    if found[3] is None:
        start, stop = int(found[1]), min(int(found[2]) + 1, size) if found[2] else size
    elif size or not int(found[3]):
        start, stop = max(0, size - int(found[3])), size
    else:
        return None  # a suffix of an empty body is the whole body
    if start >= stop:
        raise RangeNotSatisfiable(size)
    return start, stop


def bytes_response(
    request: web.Request, data: bytes | bytearray, content_type: str
) -> web.Response:
    """Respond with the data, or with the requested range. Raises as `byte_range` does."""
    wanted = byte_range(request.headers.get(hdrs.RANGE, ""), len(data))
    if wanted is None:
        return web.Response(body=bytes(data), content_type=content_type)
    start, stop = wanted
    place = {hdrs.CONTENT_RANGE: f"bytes {start}-{stop - 1}/{len(data)}"}
    part = bytes(data[start:stop])
    return web.Response(status=206, body=part, headers=place, content_type=content_type)


def expected_version(headers: Mapping[str, str]) -> int | None:
    """The tag version that a write expects: from `If-Match`; 0 from `If-None-Match: *`.

    None means no condition. Raises BadRequest for conditions that tag writes do not support.
    """
    match, none_match = headers.get("If-Match"), headers.get("If-None-Match")
    if match is None and none_match is None:
        return None
    if match is None and none_match is not None and none_match.strip() == ANY:
        return 0
    tags = _etags(match) if match is not None and none_match is None else []
    if len(tags) == 1 and tags[0][0] == "" and re.fullmatch(r"\d{1,18}", tags[0][1], re.ASCII):
        return int(tags[0][1])
    raise BadRequest(
        'unsupported condition: use If-Match with the ETag that you read, as in If-Match: "7", '
        "or If-None-Match: * to create a tag"
    )


def _etags(header: str) -> list[tuple[str, str]]:
    """Parse a list of ETags into pairs of the weak marker (`W/` or empty) and the tag."""
    if _LIST.fullmatch(header) is None:
        raise BadRequest(f"invalid list of ETags: {header[:80]!r}")
    found = _ETAG.findall(header)
    if len(found) > TAGS_MAX:
        raise BadRequest(f"too many ETags: at most {TAGS_MAX} are allowed")
    return found
