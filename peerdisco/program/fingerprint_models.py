"""Makes the schemas of pydantic models hash identically in every process, for `fingerprint.py`.

A schema refers to a class by a string that contains the class's memory address, which differs in
each process. Only these strings are replaced, so a schema of an unknown form can cause a cache miss
but never a wrong hit.
"""

from typing import Any

SCHEMA = "__pydantic_core_schema__"

_CLASSES_WITH_SCHEMAS = ("SchemaValidator", "SchemaSerializer", "TypeAdapter", "Decorator")
_USER_VALUE_KEYS = ("default", "expected", "members", "metadata", "custom_error_context", "config")
"""The schema keys that may hold arbitrary values from the user, which must stay unchanged."""


def has_schema(kind: type) -> bool:
    """Return True if `kind` is a pydantic class whose pickles contain schema references."""
    package = str(kind.__module__).partition(".")[0]
    return package in ("pydantic", "pydantic_core") and kind.__name__ in _CLASSES_WITH_SCHEMAS


def without_addresses(part: Any, numbers: dict[str, int]) -> Any:
    """Return a copy of a pydantic schema in which each class reference is replaced by a number.

    `numbers` maps references to their numbers. New references are added to it.
    """
    if type(part) in (list, tuple):
        return type(part)(without_addresses(item, numbers) for item in part)
    if type(part) is not dict:
        return part
    copy = dict(part)
    # A dict without a "type" string may map field names, such as "default", to their schemas.
    is_schema = type(part.get("type")) is str
    for name, value in part.items():
        if name in ("ref", "schema_ref", "cls_ref") and type(value) is str:
            copy[name] = numbers.setdefault(value, len(numbers))
        elif not (is_schema and name in _USER_VALUE_KEYS):
            copy[name] = without_addresses(value, numbers)
    return copy
