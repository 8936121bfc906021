"""Converts types to JSON Schema with msgspec, and adapts the result for client generators."""

import re
from collections.abc import Sequence
from typing import Any

import msgspec

from peerdisco_common.docstrings import parse_attributes

type Json = dict[str, Any]

_PREFIX = "#/components/schemas/"
_ATTRIBUTES = re.compile(r"\n+Attributes:(\n {4}.*)+")


def build_schemas(types: Sequence[object]) -> tuple[dict[object, Json], Json]:
    """Return the schema of each type, and the named schemas to which those refer."""
    schemas, named = msgspec.json.schema_components(types, ref_template=_PREFIX + "{name}")
    components = {}
    for name, schema in named.items():
        _describe_fields(schema, schema.get("description"))
        schema["description"] = _ATTRIBUTES.sub("", schema.get("description", "")).strip()
        schema["title"] = _shorten_name(name)
        components[schema["title"]] = _adapt(schema)
    for kind in types:
        if isinstance(kind, type) and kind.__name__ in components:
            for base in kind.__bases__:
                _describe_fields(components[kind.__name__], base.__doc__)
    return dict(zip(types, map(_adapt, schemas), strict=True)), dict(sorted(components.items()))


def _describe_fields(schema: Json, docstring: str | None) -> None:
    meanings = parse_attributes(docstring)
    for name, field in schema.get("properties", {}).items():
        if name in meanings:
            field.setdefault("description", re.sub(r"\bNone\b", "null", meanings[name]))


def _shorten_name(name: str) -> str:
    """Turn msgspec's name for an ambiguous class, such as `rest.tasks.Cause`, into `TasksCause`."""
    return "".join(part[0].upper() + part[1:] for part in name.split(".")[-2:])


def _adapt(schema: Json) -> Json:
    """Rewrite the valid constructs that generators refuse or misread, and return the schema."""
    if "$ref" in schema:
        schema["$ref"] = _PREFIX + _shorten_name(schema["$ref"].removeprefix(_PREFIX))
    if "enum" in schema:
        schema["type"] = "string"
    if schema.get("type") == "integer":
        schema["format"] = "int64"  # Sizes exceed the 32 bits that generators would assume.
    if schema.get("type") == "number":
        schema["format"] = "double"  # A single-precision timestamp can be wrong by a minute.
    if not isinstance(schema.get("default"), str | int | float):
        schema.pop("default", None)
    if members := schema.get("prefixItems"):
        # Generators refuse `items: false`, and `maxItems` already forbids further members.
        is_uniform = all(member == members[0] for member in members)
        schema["items"] = schema.pop("prefixItems")[0] if is_uniform else {}
    for child in (
        *schema.get("properties", {}).values(),
        *schema.get("anyOf", ()),
        *schema.get("prefixItems", ()),
        schema.get("items"),
        schema.get("additionalProperties"),
    ):
        if child:
            _adapt(child)
    return schema
