"""The OpenAPI description is complete, and agrees with what a node does."""

import json
import re
from collections import UserDict, defaultdict
from dataclasses import replace
from fnmatch import fnmatch
from unittest.mock import Mock

import pytest
from aiohttp import web

from peerdisco.node.api.openapi.document import build_document
from peerdisco_webui.app import ROUTES
from peerdisco_webui.http.security import is_disco_path
from peerdisco_webui.pages import Pages
from tests.peerdisco.node.api.openapi.tour import Tour, index_operations, visit_everything
from tests.repository import ROOT
from tests.whole_node import WholeNode

pytestmark = pytest.mark.ci

RARELY_READ = {
    ("list_stage_outputs", "partial"),
    ("locate_output", "pending"),
    ("roll_back_schedule", "id"),
    ("resolve_schedule", "id"),
    *((name, key) for name in ("list_cache", "drop_cache") for key in ("job", "owner", "stage")),
}
"""The parameters that a handler reads only in states that the tour may not reach."""
REFUSED = {("get_tag", "version")}


@pytest.fixture(scope="module")
def document():
    return json.loads(json.dumps(build_document()))


def without_names(path):
    return re.sub(r"\{\w+\}", "{}", path)


def walk(value):
    """Yield every object within a JSON value."""
    if isinstance(value, dict):
        yield value
        value = list(value.values())
    for child in value if isinstance(value, list) else ():
        yield from walk(child)


@pytest.mark.quick
def test_every_route_is_described_once_unless_it_is_a_page_or_discos(whole_node, document):
    pages = {
        "/login",
        *(route.path for route in whole_node.do(Pages, whole_node.node.api, float).routes),
    }
    served = [
        (route.method, without_names(route.path))
        for route in whole_node.app()[ROUTES]
        if route.path not in pages and not is_disco_path(route.path)
    ]
    operations = index_operations(document).values()
    assert sorted(served) == sorted((method, without_names(path)) for method, path, _ in operations)


def test_the_manual_names_each_of_discos_operations(whole_node):
    page = (ROOT / "docs/reference/disco-rest-api.md").read_text(encoding="utf-8")
    names = {route.path.partition("/ctrl/")[2] for route in whole_node.app()[ROUTES]} - {""}
    assert "joblist" in names
    assert set() == names - set(re.findall(r"`(\w+)`", page))


async def test_the_description_needs_a_token_and_is_built_for_the_first_request(
    document, monkeypatch, request
):
    build = Mock(return_value=document)
    monkeypatch.setattr("peerdisco.node.api.openapi.document.build_document", build)
    node = WholeNode()
    request.addfinalizer(node.close)
    token, _ = node.node.access.issue("client", 3600, read_only=True)
    policy = replace(node.node.access.policy(), trusts=lambda _: False)
    async with node.client(node.app(authorize=policy)) as client:
        async with client.get("/api/v1/openapi.json") as response:
            assert (401, 0) == (response.status, build.call_count)
        client.headers["Authorization"] = f"Bearer {token}"
        for _ in range(2):
            async with client.get("/api/v1/openapi.json") as response:
                assert (document, 1) == (await response.json(), build.call_count)


def test_the_description_avoids_what_breaks_generated_clients(document):
    for schema in walk([document["paths"], document["components"]]):
        if "$ref" in schema:
            _, _, section, name = schema["$ref"].split("/")
            assert name.isalnum()
            assert name in document["components"][section]
        if schema.get("type") in ("integer", "number"):
            assert schema["format"] in ("int64", "double")
        if schema.get("type") == "array":
            assert isinstance(schema["items"], dict)
        assert all(isinstance(value, str) for value in schema.get("enum", ()))
    for _, path, operation in index_operations(document).values():
        parameters = {found["name"]: found for found in operation["parameters"]}
        assert len(parameters) == len(operation["parameters"])
        assert all(parameters[name]["required"] for name in re.findall(r"\{(\w+)\}", path))
        assert "boolean" not in [found["schema"].get("type") for found in parameters.values()]


class WatchedQuery(UserDict):
    """Records the query parameters that a handler looks up, with their default values."""

    def __init__(self, query, defaults):
        self.data, self.defaults = query, defaults

    def __contains__(self, name):
        self.defaults.setdefault(name, None)
        return name in self.data

    def get(self, name, default=None):
        self.defaults[name] = default
        return self.data.get(name, default)

    def getall(self, name, default):
        return self.data.getall(name) if name in self else default


def test_every_operation_does_what_its_description_says(
    whole_node, document, monkeypatch, tmp_path
):
    jsonschema = pytest.importorskip("jsonschema")
    # Most fields are optional, so a wrong type would pass if unknown fields were allowed.
    schemas = document["components"]["schemas"].items()
    strict = {"schemas": {key: value | {"additionalProperties": False} for key, value in schemas}}
    lookups, called = defaultdict(dict), set()

    def watch_query(request):
        path = without_names(request.match_info.route.resource.canonical)
        return WatchedQuery(request.rel_url.query, lookups[request.method, path])

    def validate(value, content):
        jsonschema.Draft202012Validator(content["schema"] | {"components": strict}).validate(value)

    def check(operation, body, status, media_type, result):
        called.add(operation["operationId"])
        request = operation.get("requestBody", {})
        if isinstance(body, dict):
            validate(body, request["content"]["application/json"])
        elif body is None:
            assert not request.get("required")
        else:
            assert "application/octet-stream" in request["content"]
        response = operation["responses"][str(status)]
        if "$ref" in response:
            response = document["components"]["responses"][response["$ref"].split("/")[-1]]
        assert any(fnmatch(media_type, listed) for listed in response.get("content", [""]))
        if isinstance(result, dict):
            validate(result, response["content"][media_type])

    monkeypatch.setattr(web.Request, "query", property(watch_query))
    visit_everything(Tour(whole_node.address, document, check), tmp_path)

    operations = index_operations(document)
    assert set(operations) == called
    read, declared = {}, {}
    for name, (method, path, operation) in operations.items():
        read |= {(name, key): value for key, value in lookups[method, without_names(path)].items()}
        query = (found for found in operation["parameters"] if found["in"] == "query")
        declared |= {(name, found["name"]): found["schema"].get("default") for found in query}
    assert set(declared) == set(read) - REFUSED | RARELY_READ
    defaults = {key: str(value) for key, value in declared.items() if value is not None}
    assert defaults == {key: read[key] for key in defaults}
