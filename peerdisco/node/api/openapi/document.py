"""Builds and serves the OpenAPI 3.1 description of the REST API.

The description is derived from the `@Operation` declarations of the handlers, their docstrings and
their msgspec types. It omits the web UI's pages and Disco's API, whose formats Disco defines.
"""

import inspect
import re
from collections.abc import Iterator, Mapping
from functools import cached_property
from http import HTTPStatus

import msgspec
from aiohttp import web

from peerdisco import __version__
from peerdisco.node.api.openapi.schemas import Json, build_schemas
from peerdisco.node.api.openapi.sections import ERRORS, PATH_PARAMETERS, RULES, SECTIONS, Section
from peerdisco_common.rest.messages import Problem
from peerdisco_webui.http.parameters import Header, Parameter, Segment
from peerdisco_webui.http.routes import Content, Operation, list_operations
from peerdisco_webui.http.security import WRITE_HEADER, Access
from peerdisco_webui.http.wire import json_response

type Schemas = Mapping[object, Json]

_PATH_PARAMETER = re.compile(r"(\w+)/\{\w+\}")
_SCHEMES = ("bearer", "basic")
_WRITE = Header(WRITE_HEADER, "Marks a write that has no JSON body.", default="1", required=True)


class DocumentApi:
    """Serves the description, which is built for the first request."""

    @Operation("get_openapi", "GET /api/v1/openapi.json", Access.READ, returns=dict)
    async def _handle_show(self, _request: web.Request) -> web.Response:
        """Download the OpenAPI description of this node's REST API."""
        return json_response(self._encoded)

    @cached_property
    def _encoded(self) -> msgspec.Raw:
        return msgspec.Raw(msgspec.json.encode(build_document()))


def build_document() -> Json:
    """Return the OpenAPI description, which is the same for every node of a release."""
    sections = (*SECTIONS, Section("OpenAPI", (DocumentApi,)))
    declared = [
        (operation, section.name, inspect.getdoc(getattr(resource, method)) or "")
        for section in sections
        for resource in section.resources
        for operation, method in list_operations(resource)
    ]
    types = (kind for operation, _, _ in declared for kind in _list_types(operation))
    schemas, components = build_schemas([Problem, *dict.fromkeys(types)])
    paths: Json = {}
    for operation, section_name, docstring in declared:
        path = _PATH_PARAMETER.sub(_rename_parameter, operation.path)
        described = _describe_operation(operation, section_name, docstring, schemas)
        paths.setdefault(path, {})[operation.method.lower()] = described
    problem = _describe_content(Problem, schemas)
    return {
        "openapi": "3.1.0",
        "info": {"title": "peerdisco", "version": __version__, "description": RULES},
        "servers": [{"url": "/"}],
        "tags": [{"name": name, "description": text} for name, _, text in sections],
        "paths": paths,
        "components": {
            "schemas": components,
            "responses": {
                f"Error{status}": {"description": meaning, "content": problem}
                for status, meaning in ERRORS.items()
            },
            "securitySchemes": {scheme: {"type": "http", "scheme": scheme} for scheme in _SCHEMES},
        },
    }


def _rename_parameter(match: re.Match[str]) -> str:
    name, _, _ = PATH_PARAMETERS[match[1]]
    return f"{match[1]}/{{{name}}}"


def _describe_operation(
    operation: Operation, section: str, docstring: str, schemas: Schemas
) -> Json:
    summary, _, details = docstring.partition("\n\n")
    described: Json = {
        "operationId": operation.name,
        "tags": [section],
        "summary": operation.summary or summary,
        "description": details,
        "x-access": "full" if operation.access > Access.READ else operation.access.name.lower(),
        "security": [{scheme: []} for scheme in _SCHEMES if _needs_token(operation)],
        "parameters": [
            _describe_parameter(parameter, schemas) for parameter in _list_parameters(operation)
        ],
        "responses": _describe_responses(operation, schemas),
    }
    if operation.body:
        described["requestBody"] = {
            "required": None not in _list_alternatives(operation.body),
            "content": _describe_content(operation.body, schemas),
        }
    return described


def _describe_parameter(parameter: Parameter, schemas: Schemas) -> Json:
    default = {} if parameter.default is None else {"default": parameter.default}
    return {
        "name": parameter.name,
        "in": parameter.location,
        "description": parameter.meaning,
        "required": parameter.required,
        "schema": schemas[parameter.kind] | default,
    }


def _describe_responses(operation: Operation, schemas: Schemas) -> Json:
    errors = list(_list_errors(operation))
    responses: dict[int, Json] = {
        status: {"$ref": f"#/components/responses/Error{status}"} for status in errors
    }
    for status, content in _list_results(operation).items():
        responses[status] = {"description": HTTPStatus(status).phrase}
        if status in errors:
            content = (*_list_alternatives(content), Problem)
        if content:
            responses[status]["content"] = _describe_content(content, schemas)
    return {str(status): responses[status] for status in sorted(responses)}


def _describe_content(content: Content, schemas: Schemas) -> Json:
    described = {}
    for kind in _list_alternatives(content):
        if isinstance(kind, str):
            binary = {} if kind.startswith("text/") else {"format": "binary"}
            described[kind] = {"schema": {"type": "string", **binary}}
        elif kind:
            media_type = "application/problem+json" if kind is Problem else "application/json"
            described[media_type] = {"schema": schemas[kind]}
    return described


def _list_parameters(operation: Operation) -> Iterator[Parameter]:
    for segment in _PATH_PARAMETER.findall(operation.path):
        yield Segment(*PATH_PARAMETERS[segment], required=True)
    yield from operation.parameters
    if operation.method != "GET" and not isinstance(operation.body, type):
        yield _WRITE


def _list_errors(operation: Operation) -> Iterator[int]:
    """Yield an operation's own error statuses, and those of the layers around its handler."""
    yield from (*operation.errors, 400, 403, 500, 503)
    if _needs_token(operation):
        yield 401
    if "{" in operation.path:
        yield 404
    if operation.method != "GET":
        yield from (409, 415, 507)
    if operation.body:
        yield from (408, 413)


def _list_results(operation: Operation) -> Mapping[int, Content]:
    if isinstance(operation.returns, Mapping):
        return operation.returns
    return {200 if operation.returns else 204: operation.returns}


def _list_types(operation: Operation) -> Iterator[object]:
    yield from (parameter.kind for parameter in _list_parameters(operation))
    for content in (operation.body, *_list_results(operation).values()):
        yield from (kind for kind in _list_alternatives(content) if isinstance(kind, type))


def _list_alternatives(content: Content) -> tuple[type | str | None, ...]:
    return content if isinstance(content, tuple) else (content,)


def _needs_token(operation: Operation) -> bool:
    return operation.access > Access.PUBLIC or operation.checks_token
