"""Defines `Route`, an entry of the route table. Clients can reach only what that table lists.

The handlers of the REST API declare their routes with `@Operation`. Both the route table and the
OpenAPI description are built from those declarations.
"""

from collections.abc import Awaitable, Callable, Iterator, Mapping
from dataclasses import KW_ONLY, dataclass

from aiohttp import web

from peerdisco_webui.http.parameters import Parameter
from peerdisco_webui.http.security import Access

Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]

type Content = type | str | tuple[type | str | None, ...] | None
"""A body: a struct for JSON, the media type of other data, None for no body, or alternatives."""
BYTES = "application/octet-stream"


@dataclass(frozen=True, slots=True)
class Route:
    """The handler and the required access level for one HTTP method and path.

    Attributes:
        method: The HTTP method; GET also serves HEAD.
        path: The path, in which `{name}` matches one percent-encoded segment.
        access: The lowest access level that may call the route.
    """

    method: str
    path: str
    handler: Handler
    access: Access


@dataclass(frozen=True, slots=True)
class Operation:
    """A decorator that makes a method the handler of a REST route, and describes that route.

    The method's docstring becomes the public description of the operation.

    Attributes:
        name: The name of the function in generated clients, which must never change.
        request: The HTTP method and the path, as in `GET /api/v1/jobs`.
        returns: The body of each status, or only that of status 200. None means status 204.
        errors: The error statuses, apart from those that all similar operations share.
        summary: Replaces the docstring's first line, for a method that handles several routes.
        checks_token: Whether a public route needs a token, which the handler checks itself.
    """

    name: str
    request: str
    access: Access
    _: KW_ONLY
    parameters: tuple[Parameter, ...] = ()
    body: Content = None
    returns: Content | Mapping[int, Content] = None
    errors: tuple[int, ...] = ()
    summary: str = ""
    checks_token: bool = False

    def __call__[Method: Callable[..., Awaitable[web.StreamResponse]]](
        self, handler: Method
    ) -> Method:
        vars(handler).setdefault("operations", []).insert(0, self)
        return handler

    @property
    def method(self) -> str:
        return self.request.partition(" ")[0]

    @property
    def path(self) -> str:
        return self.request.partition(" ")[2]


def list_operations(resource: type) -> Iterator[tuple[Operation, str]]:
    """Yield the operations that a class declares, each with the name of its method."""
    for name, member in vars(resource).items():
        for operation in getattr(member, "operations", ()):
            yield operation, name


def list_routes(resource: object) -> tuple[Route, ...]:
    """Return the routes that an object's methods handle."""
    return tuple(
        Route(operation.method, operation.path, getattr(resource, name), operation.access)
        for operation, name in list_operations(type(resource))
    )
