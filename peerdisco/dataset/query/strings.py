"""Guesses which expressions are strings, without asking DuckDB for their types.

This matters because casting a string can fail.
"""

import re
from collections.abc import Mapping

import pyarrow as pa

from peerdisco.dataset.query.trees import arguments_of, column_name, function_of
from peerdisco.dataset.sql.expressions import Tree
from peerdisco.dataset.sql.functions import find_properties

type Strings = Mapping[str, bool | None]
"""For each column, True for a string, False for any other scalar, and None if it is unknown."""

_STRING_TYPES = re.compile(r"VARCHAR|TEXT|STRING|CHAR|BPCHAR", re.IGNORECASE)


def is_string_type(stored: pa.DataType) -> bool | None:
    """Return whether a column type is a string, or None for a type that could contain strings."""
    is_container = pa.types.is_nested(stored) or isinstance(stored, pa.BaseExtensionType)
    return None if is_container else bool(stored == pa.string())


def is_string(tree: Tree, columns: Strings) -> bool | None:
    """Return whether an expression is a string, or None if that is unknown."""
    function = function_of(tree)
    if name := column_name(tree):
        return columns.get(name)
    if tree["class"] == "CONSTANT":
        return {"STRING": True, "NULL": None}.get(tree["literal"]["kind"], False)
    if tree["class"] == "CAST":
        return bool(_STRING_TYPES.fullmatch(tree["type_expr"]["type_name"]))
    if tree["type"] == "OPERATOR_COALESCE":
        return is_string(tree["children"][0], columns)
    if function in ("min", "max", "first", "last", "any_value", "nullif"):
        return is_string(arguments_of(tree)[0], columns)
    if function == "unnest" and function_of(items := arguments_of(tree)[0]) == "list_value":
        return next((is_string(item, columns) for item in arguments_of(items)), None)
    return find_properties(tree).returns_string
