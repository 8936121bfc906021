"""The part of DuckDB's syntax tree that the translation understands.

Every kind of node is listed here with all its fields. Anything else is refused, so that a clause
which a later DuckDB adds cannot be ignored silently.
"""

from collections.abc import Iterator
from typing import Any, NoReturn

from peerdisco.dataset.query.trees import LOCATIONS
from peerdisco.dataset.sql.expressions import Tree, walk_tree
from peerdisco.errors import BadQuery

_CALL = "function_name schema catalog qualified_name arguments distinct is_legacy_function_call"
_EXPRESSIONS = {
    "BETWEEN": "input lower upper",
    "CASE": "case_checks else_expr",
    "CAST": "child try_cast type_expr",
    "COLUMN_REF": "column_names",
    "COMPARISON": "left right",
    "CONJUNCTION": "children",
    "CONSTANT": "literal",
    "FUNCTION": f"{_CALL} filter order_bys is_operator export_state",
    "LAMBDA": "lhs expr syntax_type",
    "OPERATOR": "children",
    "PARAMETER": "identifier",
    "STAR": "relation_name exclude_list qualified_exclude_list replace_list rename_list columns "
    "expr",
    "SUBQUERY": "subquery_type subquery child comparison_type",
    "TYPE": "catalog schema type_name qualified_name children",
    "WINDOW": f"{_CALL} partitions orders start end start_expr end_expr offset_expr default_expr "
    "ignore_nulls has_ignore_nulls filter_expr exclude_clause arg_orders",
}
"""The fields of each class of expression."""

_CLAUSES = {
    "SELECT_NODE": "modifiers cte_map select_list from_table where_clause group_expressions "
    "group_sets aggregate_handling having qualify sample",
    "SET_OPERATION_NODE": "modifiers cte_map setop_type setop_all left right children",
    "DISTINCT_MODIFIER": "distinct_on_targets",
    "ORDER_MODIFIER": "orders",
    "LIMIT_MODIFIER": "limit offset limit_type",
    **dict.fromkeys(("ORDER_DEFAULT", "ASCENDING", "DESCENDING"), "null_order expression"),
    "BASE_TABLE": "alias sample catalog_name schema_name table_name qualified_name "
    "column_name_alias at_clause",
    "EMPTY": "alias sample",
    "EXPRESSION_LIST": "alias sample expected_names expected_types values",
    "JOIN": "alias sample left right condition join_type ref_type using_columns is_implicit "
    "delim_flipped duplicate_eliminated_columns ranking_expression nearest_count "
    "nearest_order_type nearest_approx",
    "PIVOT": "alias sample source aggregates unpivot_names pivots groups column_name_alias "
    "include_nulls",
    "SUBQUERY": "alias sample subquery column_name_alias",
    "TABLE_FUNCTION": "alias sample function column_name_alias with_ordinality",
}
"""The fields of each type of query, modifier and table."""

_RECORDS = (
    "node named_param_map",
    "map",
    "key value",
    "aliases materialized key_targets payload_aggregates query_node",
    "name expression",
    "when_expr then_expr",
    "kind text",
    "path",
    "catalog schema table column",
    "pivot_expressions unpivot_names entries pivot_enum",
    "values star_expr alias",
    "sample_size is_percentage method seed repeatable sample_rate",
    "type is_null value",
    "id type_info",
)
"""The fields of the parts that have neither a class nor a type."""

_CHOICES = {
    "aggregate_handling": ("STANDARD_HANDLING", "FORCE_AGGREGATES"),
    "join_type": ("INNER", "LEFT", "RIGHT", "FULL", "SEMI", "ANTI"),
    "limit_type": ("ROW_COUNT",),
    "method": ("System", "Bernoulli", "Reservoir"),
    "null_order": ("ORDER_DEFAULT", "NULLS FIRST", "NULLS LAST"),
    "ref_type": ("REGULAR", "CROSS", "NATURAL", "ASOF"),
    "setop_type": ("UNION", "UNION_BY_NAME", "INTERSECT", "EXCEPT"),
    "subquery_type": ("SCALAR", "EXISTS", "ANY"),
    "syntax_type": ("LAMBDA_KEYWORD", "SINGLE_ARROW"),
    "with_ordinality": ("WITHOUT_ORDINALITY", "WITH_ORDINALITY"),
}
"""The supported values of the fields that select a behaviour."""

_MUST_BE_EMPTY = frozenset(
    {"pivot_enum", "at_clause", "export_state", "key_targets", "payload_aggregates"}
    | {"expected_names", "expected_types", "delim_flipped", "duplicate_eliminated_columns"}
    | {"ranking_expression", "offset_expr", "default_expr"}
)

UNLISTED_PIVOT = (
    "PIVOT without a list of values",
    "list them, as in ON year IN (2025, 2026), or call Dataset.pivot",
)
_REFUSALS = {
    "COLLATE": ("COLLATE", "compare lower(x) or strip_accents(x)"),
    "NEAREST": ("NEAREST joins", "rank the joined rows with QUALIFY"),
    "PERCENTAGE": ("LIMIT with a percentage", "give a number of rows, or write USING SAMPLE"),
    "POSITIONAL": ("POSITIONAL JOIN", "join on row_number() OVER (ORDER BY ...)"),
    "POSITIONAL_REFERENCE": ("ARRAY(SELECT ...) or positions like #1", "use list(x), or a name"),
    "RECURSIVE_CTE_NODE": ("WITH RECURSIVE", "loop in Python, and call persist() in each round"),
    "SHOW_REF": (
        "SUMMARIZE, SHOW, or DESCRIBE within a query",
        "write SUMMARIZE, DESCRIBE or SHOW TABLES by itself",
    ),
    "at_clause": ("AT", "pass read(tag, version=...) as a table"),
    "export_state": ("EXPORT_STATE", "compute the aggregate itself"),
    "key_targets": ("USING KEY", "loop in Python, and call persist() in each round"),
    "pivot_enum": UNLISTED_PIVOT,
}
"""The name in SQL of each construct that is known to be unsupported, and an alternative."""

FILE_FUNCTIONS = {
    **dict.fromkeys(("read_csv", "read_csv_auto"), "csv"),
    **dict.fromkeys(("read_parquet", "parquet_scan"), "parquet"),
    **dict.fromkeys(("read_json", "read_json_auto"), "json"),
    **dict.fromkeys(("read_ndjson", "read_ndjson_auto"), "jsonl"),
    "read_xlsx": "excel",
}
"""The format that each table function reads."""
_ROW_FUNCTIONS = ("range", "generate_series", "unnest")
NAME_PARTS_MAX = 3

_RECORD_FIELDS = [frozenset(fields.split()) for fields in _RECORDS]


def refuse(construct: str, remedy: str) -> NoReturn:
    """Raise BadQuery for valid SQL that cannot be translated."""
    raise BadQuery(f"SQL queries do not support {construct}: {remedy}")


def walk_syntax(root: Any) -> Iterator[Tree]:
    """Yield every dictionary in a syntax tree, parents before children."""
    return walk_tree(root, with_clauses=True)


def table_mentions(root: Tree) -> list[str]:
    """Return the dotted table name of each entry in the FROM clauses of a syntax tree."""
    tables = (node for node in walk_syntax(root) if node.get("type") == "BASE_TABLE")
    return [".".join(table_path(table)) for table in tables]


def table_path(table: Tree) -> tuple[str, ...]:
    """Return the parts of the name of a table or a table function, as they were written."""
    return tuple(table.get("function", table)["qualified_name"]["path"])


def file_format(node: Tree) -> str:
    """Return the format that a call such as `read_csv(...)` reads, or "" for any other node."""
    is_call = node.get("type") == "TABLE_FUNCTION"
    return FILE_FUNCTIONS.get(".".join(table_path(node)).lower(), "") if is_call else ""


def check_syntax(statement: Tree) -> None:
    """Raise BadQuery if a statement has a node, a field or a choice that is not supported."""
    for node in walk_syntax(statement):
        known = _known_fields(node)
        for field, value in node.items():
            if field not in known or (value and field in _MUST_BE_EMPTY):
                _refuse_syntax(field, f"the field {field!r}")
            if field in _CHOICES and value not in _CHOICES[field]:
                _refuse_syntax(value, f"the {field} {value}")
        if node.get("type") in ("BASE_TABLE", "TABLE_FUNCTION"):
            _check_table(node)


def _known_fields(node: Tree) -> frozenset[str]:
    kind = node.get("class", node.get("type"))
    if kind is None or "is_null" in node:  # The `type` of a value is its SQL type.
        return max(_RECORD_FIELDS, key=lambda fields: len(fields.intersection(node)))
    kinds = _EXPRESSIONS if "class" in node else _CLAUSES
    if str(kind) not in kinds:
        _refuse_syntax(str(kind), f"the node {kind}")
    common = ("class", "type", "alias") if "class" in node else ("type",)
    return frozenset((*kinds[kind].split(), *common, *LOCATIONS))


def _check_table(node: Tree) -> None:
    path = table_path(node)
    name = ".".join(path)
    if "function" in node and name.lower() not in _ROW_FUNCTIONS and not file_format(node):
        refuse(
            f"the table function {name}",
            "use read_csv, read_parquet or read_json, or name a source as in FROM 'app.log'",
        )
    if file_format(node) and node["with_ordinality"] == "WITH_ORDINALITY":
        refuse(f"{name} WITH ORDINALITY", "use row_number() OVER (ORDER BY ...)")
    if len(path) > NAME_PARTS_MAX:
        refuse(f"the name {name}", f"use at most {NAME_PARTS_MAX} parts")


def _refuse_syntax(key: str, description: str) -> NoReturn:
    unknown = f"{description} of DuckDB's syntax tree", "write the query without that construct"
    refuse(*_REFUSALS.get(key, unknown))
