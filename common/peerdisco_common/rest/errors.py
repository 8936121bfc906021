"""The errors of the REST API, with their HTTP status.

Pure: it does no I/O and reads no clock.

The API raises these, or OSError, which means "unavailable at the moment". The application converts
them to `application/problem+json`. Any other exception is a bug: it is logged, and the response is
a plain 500 without details.
"""

from peerdisco_common.rest.messages import FAULTY_NODE, PROTECTED_TAG, UNCONFIRMED, Problem


class ApiError(Exception):
    """Base class: the request was understood and refused.

    Unless a subclass says otherwise, nothing was changed.
    """

    status = 400
    title = "Bad request"
    kind = "about:blank"

    def __init__(self, detail: str) -> None:
        super().__init__(detail)
        self.detail = detail

    def problem(self) -> Problem:
        return Problem(type=self.kind, title=self.title, status=self.status, detail=self.detail)


class BadRequest(ApiError):
    """The request is invalid; retrying will not help."""


class Unauthorized(ApiError):
    """The request has no valid token."""

    status = 401
    title = "Authentication required"


class TagTokenNeeded(ApiError):
    """The tag is protected by a token, which the request did not include."""

    status = 401
    title = "Tag token required"
    kind = PROTECTED_TAG


class Forbidden(ApiError):
    """The request is not allowed, whether or not the caller is authenticated."""

    status = 403
    title = "Forbidden"


class NotFound(ApiError):
    """The job, tag, blob or page does not exist."""

    status = 404
    title = "Not found"


class TooSlow(ApiError):
    """The request body stopped arriving. The part that was received has been discarded."""

    status = 408
    title = "Request timeout"


class Conflict(ApiError):
    """The resource has changed since the caller read it."""

    status = 409
    title = "Conflict"


class Unconfirmed(Conflict):
    """The request may lose data. The client should ask its user, and repeat it with `force=1`."""

    kind = UNCONFIRMED


class PreconditionFailed(ApiError):
    """A condition in the headers does not hold."""

    status = 412
    title = "Precondition failed"


class TooLarge(ApiError):
    """The body is over the limit of this route; it was not read."""

    status = 413
    title = "Too large"


class WrongMediaType(ApiError):
    """A write request was refused because its content type is not JSON.

    Browsers let other websites send such requests, so the request could be forged.
    """

    status = 415
    title = "Unsupported media type"


class RangeNotSatisfiable(ApiError):
    """The range lies outside the blob, which has `size` bytes."""

    status = 416
    title = "Range not satisfiable"

    def __init__(self, size: int) -> None:
        super().__init__(f"the blob has {size} bytes")
        self.size = size


class Unsatisfiable(ApiError):
    """The job is valid, but no node has the resources that it asks for."""

    status = 422
    title = "No node fits"


class NotConvertible(ApiError):
    """Stored data cannot be converted to the requested format; retrying will not help."""

    status = 422
    title = "Cannot be converted"


class Unavailable(ApiError):
    """Too few nodes are responding. A requested change may or may not have taken effect."""

    status = 503
    title = "Unavailable"


class FaultyNode(Unavailable):
    """This node is faulty, and the other nodes can serve the request. Nothing was changed."""

    kind = FAULTY_NODE


class OverQuota(ApiError):
    """The request would exceed the quota of an owner or a tag name prefix. Nothing was stored."""

    status = 403
    title = "Over quota"


class StorageFull(ApiError):
    """The disk of this node is full; another node may have space."""

    status = 507
    title = "Disk full"
