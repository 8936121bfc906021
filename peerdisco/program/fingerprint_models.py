"""Makes the schemas of pydantic models hash alike in every process, for `fingerprint.py`.

Their schemas refer to a class by a text with its address, which differs in each process. Only
these texts are replaced, so an unknown form of schema causes a miss, never a wrong hit.
"""

from __future__ import annotations

from typing import Any

SCHEMA = "__pydantic_core_schema__"

_HOLDERS = ("SchemaValidator", "SchemaSerializer", "TypeAdapter", "Decorator")
_REFERENCES = ("ref", "schema_ref", "cls_ref")
_OF_PROGRAM = ("default", "expected", "members", "metadata", "custom_error_context", "config")
"""The places in a schema that may hold any value of the program."""


def has_schema(kind: type) -> bool:
    """Whether this is a pydantic class whose pickles contain schema references."""
    package = str(kind.__module__).partition(".")[0]
    return package in ("pydantic", "pydantic_core") and kind.__name__ in _HOLDERS


def without_addresses(part: Any, numbers: dict[str, int]) -> Any:
    """A copy of a schema with a number for each reference. New ones are added to `numbers`."""
    if type(part) in (list, tuple):
        return type(part)(without_addresses(one, numbers) for one in part)
    if type(part) is not dict:
        return part
    copy, is_schema = dict(part), type(part.get("type")) is str  # else it may map fields by name
    for name, one in part.items():
        if name in _REFERENCES and type(one) is str:
            copy[name] = numbers.setdefault(one, len(numbers))
        elif not (is_schema and name in _OF_PROGRAM):
            copy[name] = without_addresses(one, numbers)
    return copy
