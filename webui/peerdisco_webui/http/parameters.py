"""Describes the query parameters and headers of REST operations, for the OpenAPI description.

The handlers parse the values with `wire.py` and `conditions.py`.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Annotated, ClassVar

from msgspec import Meta

from peerdisco_common.rest.messages import OPERATION_HEADER, PROOF_HEADER, USER_HEADER, Durability

Count = Annotated[int, Meta(ge=0)]


@dataclass(frozen=True)
class Parameter:
    """A named value in a request.

    Attributes:
        kind: The value's type, with msgspec's constraints.
        default: The value that applies if the parameter is missing, or None. Generated clients send
            this value explicitly.
    """

    location: ClassVar[str]

    name: str
    meaning: str
    kind: object = str
    default: object = None
    required: bool = False


class Query(Parameter):
    """A parameter in the query string."""

    location = "query"


class Header(Parameter):
    """A request header."""

    location = "header"


class Segment(Parameter):
    """A segment of the path."""

    location = "path"


def flag(name: str, meaning: str) -> Query:
    """Describe a parameter that is 0 or 1, because generated clients spell Booleans differently."""
    return Query(name, meaning, Annotated[int, Meta(ge=0, le=1)])


def choice(name: str, meaning: str, values: Iterable[str]) -> Query:
    """Describe a parameter that is one of several strings."""
    return Query(name, meaning, Annotated[str, Meta(extra_json_schema={"enum": list(values)})])


def page_limit(default: int, most: int) -> Query:
    """Describe the parameter `limit`."""
    meaning = f"The maximum length of the list, which is capped at {most:,}."
    return Query("limit", meaning, Annotated[int, Meta(ge=1)], default)


def long_poll(event: str, default_s: float, most_s: float) -> Query:
    """Describe the parameter `wait_s`."""
    meaning = f"How long to wait for {event}. The wait is capped at {most_s:g} seconds."
    return Query("wait_s", meaning, Annotated[float, Meta(ge=0)], default_s)


AFTER = Query("after", "The `next` value of the previous page.")
FIRST = Query("first", "The first index to list: the `next` value of the previous page.", Count, 0)
TAG_PREFIX = Query("prefix", "The start of the tag names.")
DURABILITY = Query(
    "durability",
    "The copies to wait for. The default is the tag's attribute `ddfs:durability`, or `quorum`.",
    Durability,
)

USER = Header(
    USER_HEADER,
    "The user name for ownership, history and quotas, percent-encoded. It defaults to the name of "
    "the client's token, or to `anonymous@ADDRESS` if there is no such name.",
)
TAG_TOKEN = Header(PROOF_HEADER, "The token of a protected tag, percent-encoded.")
TAG_CHANGE = (
    TAG_TOKEN,
    USER,
    Header(
        OPERATION_HEADER,
        "An idempotency key for the change, as `<session>/<number>`.",
        Annotated[str, Meta(pattern="^[!-.0-~]{1,64}/[0-9]{1,15}$")],
    ),
)
CONDITIONS = (
    Header(
        "If-Match",
        "Fail with status 412 unless this is the ETag: a tag's version or a blob's ID, in quotes.",
    ),
    Header(
        "If-None-Match",
        "A read returns status 304 if this is the ETag. For a write, `*` requires a new tag.",
    ),
)
CONDITIONAL_CHANGE = (*TAG_CHANGE, *CONDITIONS)
RANGE = Header("Range", "One byte range, such as `bytes=0-99`.")
BLOB_READ = (RANGE, Header("If-Range", "Ignore `Range` unless this is the ETag."), *CONDITIONS)
