"""A faulty node sends clients away, except for requests that only it may be able to serve."""

from contextlib import nullcontext

import pytest
from aiohttp.test_utils import make_mocked_request

from peerdisco.node.api.diversion import add_diversion
from peerdisco_common.rest.errors import FaultyNode
from peerdisco_common.rest.messages import FAILOVER_HEADER
from peerdisco_webui.http.routes import Route
from peerdisco_webui.http.security import Access

pytestmark = pytest.mark.ci


@pytest.mark.parametrize(
    ("method", "path", "is_refused"),
    [
        ("POST", "/api/v1/blobs", True),
        ("GET", "/api/v1/tags", True),
        ("GET", "/api/v1/blobs/{id}", False),
        ("GET", "/api/v1/status", False),
    ],
)
async def test_which_requests_a_faulty_node_refuses(method, path, is_refused):
    async def serve(_request):
        return "served"

    route = add_diversion(lambda: "faulty", Route(method, path, serve, Access.READ))
    assert await route.handler(make_mocked_request(method, path)) == "served"
    with pytest.raises(FaultyNode) if is_refused else nullcontext():
        await route.handler(make_mocked_request(method, path, {FAILOVER_HEADER: "1"}))
