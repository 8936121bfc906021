"""Client-side parsing and validation of SQL expressions.

This module finds the columns that an expression uses, and rejects constructs that a task cannot
evaluate from its own rows, such as subqueries. DuckDB parses and prints the syntax trees.
"""

import hashlib
import json
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from datetime import datetime
from functools import cache, lru_cache, partial
from string.templatelib import Template
from typing import Any, NamedTuple, cast

import duckdb

from peerdisco.client.file_cache import FileCache
from peerdisco.dataset.sql.bare_dates import check_dates_are_quoted
from peerdisco.dataset.sql.clock import check_zone, define_clock, query_time
from peerdisco.dataset.sql.depth import PRINTED_LEVELS_MAX, cut_tree, is_deeper, load_tree
from peerdisco.dataset.sql.engine import planning_engine, quoted
from peerdisco.dataset.sql.equality_chains import merge_equalities
from peerdisco.dataset.sql.long_lists import fold_lists, unfold_lists
from peerdisco.dataset.sql.templates import split_template
from peerdisco.dataset.sql.variances import VARIANCES
from peerdisco.errors import BadQuery

Tree = dict[str, Any]

ORDER = "order by"
JOIN = "join on"
"""Markers in `Use.within` for a column that is used as a sort key or as a join key."""

CACHED_MAX = 512
"""The number of analyzed aggregates to cache for reuse during planning."""
_CONVERSIONS = FileCache()
"""Parsed and printed SQL. The limit is in bytes, so that all expressions of a wide step fit."""

_REFUSED = {
    "WINDOW": "a window belongs in with_columns, select or filter, and not in agg, a key, an order "
    "or another window",
    "SUBQUERY": "a subquery would see only the rows of one task: use peerdisco.query, a join, or a "
    "window such as x = max(x) over ()",
    "STAR": "name each column; with_columns keeps all the others",
    "POSITIONAL_REFERENCE": "call the column by its name",
    "COLLATE": "tasks compare strings by their bytes: use lower() or strip_accents()",
}
_CLOCKS = re.compile(r"(get_)?current_(local)?(date|time|timestamp)|localtime(stamp)?")
_CLOCK_FUNCTIONS = (
    *("now", "today", "transaction_timestamp", "ago"),
    *("pg_postmaster_start_time", "pg_conf_load_time"),
)
_STATEMENT = re.compile(
    r"(\s|--[^\n]*|/\*.*?\*/)*+(select|with|from|create|describe|show)\b", re.IGNORECASE | re.DOTALL
)
_QUOTED_NAME = re.compile(r'"([^"\0]+)"')
_RANDOM = ("random", "uuid", "uuidv4", "uuidv7", "gen_random_uuid")
_BY_ORDER = ("arg_min", "arg_max", "min_by", "max_by")
DIVISIBLE = ("count_star", "count", "sum", "min", "max", "avg", "mean", *VARIANCES)


@dataclass(frozen=True)
class Sql:
    """A SQL expression together with its parameter values, as returned by `sql`."""

    text: str
    values: Mapping[str, Any]


type SqlSource = str | Template | Sql
"""The forms in which the user may pass a SQL expression."""


def sql(text: str | Template, /, **values: Any) -> Sql:
    """Create a SQL expression with `$name` parameters.

    Dataset methods accept the result wherever they accept a SQL string. Parameter values are never
    interpreted as SQL, so they need no quoting and cannot cause SQL injection. The methods also
    accept a template string such as `t"value = {city}"`, which needs no call of this function.

    Args:
        text: The SQL expression. The values in a template string become parameters too.
        values: The value of each `$name` parameter.

    Returns:
        The expression together with its values.

    Raises:
        BadQuery: If the text is a whole statement. Use `query` for that.

    Example:
        >>> import peerdisco
        >>> cities = peerdisco.from_items(["Oslo", "O'Fallon"])
        >>> cities.filter(peerdisco.sql("value = $city", city="O'Fallon")).count()
        1
    """
    if isinstance(text, Template):
        text, fields = split_template(text, values)
        values |= fields
    if isinstance(text, str) and _STATEMENT.match(text):
        raise BadQuery(
            "sql() creates an expression for methods such as filter. To run a whole statement, "
            'use peerdisco.query("select ... from t", t=dataset)'
        )
    return Sql(text, values)


class Use(NamedTuple):
    """One reference to a column in a SQL expression.

    Attributes:
        keys: The path of nested fields, such as `("city",)` for `home.city`. None in the path
            stands for any item.
        within: The lowercase names of the enclosing functions and operators, innermost first.
    """

    column: str
    keys: tuple[str | None, ...] = ()
    within: tuple[str, ...] = ()


@dataclass(frozen=True)
class Expression:
    """A parsed and validated SQL expression.

    Attributes:
        text: The SQL with parameter values substituted, ready to be used in a statement.
        shown: The SQL as the user wrote it, without parameter values, which may be secret.
        columns: The names that may refer to columns.
        is_column: Whether the expression is just a column name.
        unnests: Whether the expression may turn one row into several rows.
        order: For a sort term, its direction and null ordering, such as "ASC NULLS LAST".
        uses: Every column reference in the expression.
        is_random: Whether the value differs on each evaluation.
    """

    text: str
    shown: str
    columns: tuple[str, ...]
    is_column: bool = False
    unnests: bool = False
    order: str = ""
    uses: tuple[Use, ...] = ()
    is_random: bool = False


@dataclass(frozen=True)
class Division:
    """Aggregate expressions, split so that tasks can compute partial results before a shuffle.

    Attributes:
        calls: The function name and argument SQL of each distinct aggregate call.
        results: The expressions, with each call replaced by the column `peerdisco: aggregate N`.
        is_plain: Whether the calls are only `count`, `sum`, `min` and `max` of plain columns. If
            so results can be merged even if tasks inferred different types.
    """

    calls: tuple[tuple[str, str], ...]
    results: tuple[str, ...]
    is_plain: bool


@dataclass(frozen=True)
class VarianceDivision(Division):
    """A `Division` whose aggregates include variances.

    It is a separate class so that its name in the job pack keeps the job off nodes that cannot
    merge variances.
    """


def column(name: str) -> Expression:
    """Return an expression that refers to the column `name`."""
    if not isinstance(name, str):
        raise TypeError(f"expected the name of a column; got {name!r:.100}")
    return Expression(quoted(name), name, (name,), is_column=True, uses=(Use(name),))


def expression(source: str | Sql, *, aggregates: bool = False) -> Expression:
    """Parse and validate a SQL expression, raising BadQuery if it is invalid or unsupported."""
    source = as_sql(source)
    return check_expression(parse_tree(source.text), source, aggregates=aggregates)


def order_terms(source: str | Sql) -> list[Expression]:
    """Parse the terms of an `ORDER BY` clause, raising BadQuery if they are invalid."""
    source = as_sql(source)
    node = _parse_statement(f"SELECT 1 ORDER BY {source.text}", source.text)["statements"][0][
        "node"
    ]
    if len(node["modifiers"]) > 1:
        raise BadQuery(
            f"{source.text!r} contains more than a sort order: call limit(n) to get the first rows"
        )
    terms = []
    for term in node["modifiers"][0]["orders"]:
        terms.append(check_expression(term["expression"], source, order=direction(term)))
        if not (terms[-1].columns or terms[-1].is_random):
            raise BadQuery(f"{source.text!r} orders by a constant: name a column, as in 'n desc'")
    return terms


def direction(term: Tree) -> str:
    """Return the direction and null ordering of a parsed sort term, such as "ASC NULLS LAST"."""
    nulls = "FIRST" if term["null_order"] == "NULLS FIRST" else "LAST"
    return f"{'DESC' if term['type'] == 'DESCENDING' else 'ASC'} NULLS {nulls}"


def as_sql(value: object) -> Sql:
    """Convert a string, template or `Sql` to `Sql`, raising BadQuery for unquoted dates."""
    value = sql(value) if isinstance(value, Template) else value
    if not isinstance(value, str | Sql):
        raise TypeError(
            f"expected SQL, as a string, a template string or sql(...); got {value!r:.100}"
        )
    source = Sql(value, {}) if isinstance(value, str) else value
    check_dates_are_quoted(source.text)
    return source


def check_expression(
    tree: Tree, source: Sql, *, aggregates: bool = False, order: str = "", is_window: bool = False
) -> Expression:
    """Validate a SQL syntax tree and convert it to an `Expression`.

    Raises BadQuery if the tree contains something that tasks cannot evaluate independently.
    """
    if any(map(reads_clock, walk_tree(tree))):
        tree = replace_nodes(tree, partial(_fix_clock, source.text.lower(), query_time()))
    columns: dict[str, None] = {}
    unnests = False
    is_random = is_random_tree(tree)
    for node in walk_tree(tree):
        function = node.get("function_name", "").lower()
        columns |= dict.fromkeys(_column_path(node)[:1])
        unnests |= function in function_names("unnest")
        is_own_window = is_window and node is tree
        problem = None if is_own_window else _REFUSED.get(node["class"])
        is_macro = function in function_names("aggregate") and function in function_names("macro")
        if is_macro and node["arguments"][1:] and is_random_tree(node):
            problem = (
                f"{function} would be evaluated twice for each row: compute it first with "
                "with_columns"
            )
        if not (problem or aggregates or is_own_window) and function in function_names("aggregate"):
            problem = (
                "an aggregate belongs in group_by(...).agg(...), which needs no keys, or in a "
                "window, as in sum(x) over ()"
            )
        if problem:
            raise BadQuery(f"cannot use {source.text!r}: {problem}")
    whole = replace_nodes(tree, lambda node: substitute_parameter(node, source))
    whole = replace_nodes(whole, merge_equalities)
    text = tree_to_sql(replace_nodes(whole, _bind_random_operand) if is_random else whole)
    shown = " ".join(source.text.split())
    uses = tuple(find_uses(tree, (ORDER,) if order else ()))
    return Expression(
        text=text,
        shown=shown,
        columns=tuple(columns),
        is_column=names_a_column(tree),
        unnests=unnests,
        order=order,
        uses=uses,
        is_random=is_random,
    )


def _fix_clock(text: str, now: datetime, node: Tree) -> Tree | None:
    """Return a constant in place of a node that reads the clock, so that all tasks agree."""
    if is_date_of_clock(node):
        check_zone("the date of the current time", now)
    function, path = node.get("function_name", "").lower(), _column_path(node)
    if not reads_clock(node) or (not function and quoted(path[0].lower()) in text):
        return None  # A quoted keyword is a column.
    arguments = replace_nodes(node.get("arguments", []), partial(_fix_clock, text, now))
    # In a call such as `created.age()`, the path is the argument.
    operand = tree_to_sql(arguments[0]["expression"]) if arguments else ".".join(map(quoted, path))
    definition = define_clock(function or path[0].lower(), now)
    return parse_tree(definition.replace("$1", f"({operand})"))


def is_date_of_clock(node: Tree) -> bool:
    """Return True for a node such as `now()::date`, whose result depends on the time zone."""
    is_cast = node["class"] == "CAST" and node["type_expr"].get("type_name", "").upper() == "DATE"
    return is_cast and reads_clock(node["child"])


def reads_clock(node: Tree) -> bool:
    """Return True if a node is a call or a keyword that returns the current date or time."""
    function = node.get("function_name", "").lower()
    path = _column_path(node)
    is_until_today = function == "age" and len(node["arguments"]) + len(path[:1]) == 1
    is_keyword = _CLOCKS.fullmatch(function or "".join(path).lower())
    return is_until_today or function in _CLOCK_FUNCTIONS or bool(is_keyword)


def _column_path(node: Tree) -> list[str]:
    """Return the dotted name of a column reference, or the `name` in `name.lower()`."""
    return list(node.get("column_names") or node.get("qualified_name", {}).get("path", [])[:-1])


def is_random_tree(tree: Tree) -> bool:
    """Return True if the value of an expression differs on each evaluation."""
    return any(node.get("function_name", "").lower() in _RANDOM for node in walk_tree(tree))


def _bind_random_operand(node: Tree) -> Tree | None:
    """Rewrite a `case` expression or macro call so that a random operand is evaluated once.

    DuckDB would otherwise duplicate the operand. Returns None if no rewrite is needed.
    """
    function = node.get("function_name", "").lower()
    operands = [check["when_expr"].get("left") for check in node.get("case_checks", ())]
    operands = operands[:1] if operands[1:] and operands[0] == operands[1] else []
    if function in function_names("macro") - function_names("aggregate") - function_names("unnest"):
        operands = [argument["expression"] for argument in node["arguments"]]
    operand = next(
        (
            operand
            for operand in operands
            if is_random_tree(operand) and operand["class"] != "LAMBDA"
        ),
        None,
    )
    if operand is None:
        return None
    name = quoted(f"peerdisco: drawn {operand.get('query_location')}")
    body = replace_nodes(node, lambda child: parse_tree(name) if child == operand else None)
    operand_sql, body_sql = (
        tree_to_sql(replace_nodes(tree, _bind_random_operand)) for tree in (operand, body)
    )
    return parse_tree(f"list_transform([{operand_sql}], lambda {name}: {body_sql})[1]")


def find_uses(part: Any, within: tuple[str, ...]) -> Iterator[Use]:
    """Yield every column reference in a SQL syntax tree."""
    if isinstance(part, list):
        for child in part:
            yield from find_uses(child, within)
    elif isinstance(part, dict) and "class" in part:
        yield from _uses_in_node(part, within)
    elif isinstance(part, dict):
        yield from find_uses(list(part.values()), (ORDER, *within) if "orders" in part else within)


def _uses_in_node(node: Tree, within: tuple[str, ...]) -> Iterator[Use]:
    word = str(node.get("function_name", node["type"])).lower()
    keys: list[str | None] = []
    inner = node
    while inner["type"] in ("STRUCT_EXTRACT", "ARRAY_EXTRACT"):
        inner, key = inner["children"]
        literal = key.get("literal", {})
        keys.insert(0, literal["text"] if literal.get("kind") == "STRING" else None)
        yield from find_uses(key, ("index", *within))
    path = inner.get("column_names")
    if path:
        yield Use(path[0], (*path[1:], *keys), within)
    elif keys:
        yield from find_uses(inner, (word, *within))
    elif node["class"] == "WINDOW":
        yield from _uses_in_window(node, word)
    elif node.get("syntax_type") == "SINGLE_ARROW":
        yield from find_uses([node["lhs"], node["expr"]], ("->", *within))
    elif word == "lambda":
        parameters = {use.column.lower() for use in find_uses(node["lhs"], ())}
        yield from (
            use for use in find_uses(node["expr"], within) if use.column.lower() not in parameters
        )
    else:
        path = node.get("qualified_name", {}).get("path", [])[:-1]
        if path:  # as in `name.lower()`
            yield Use(path[0], tuple(path[1:]), (word, *within))
        if word in _BY_ORDER:
            yield from find_uses(node["arguments"][1:], (ORDER, *within))
        yield from find_uses(list(node.values()), (word, *within))


def _uses_in_window(node: Tree, word: str) -> Iterator[Use]:
    subtracts = any(re.fullmatch(r"EXPR_\w+_RANGE", node[bound]) for bound in ("start", "end"))
    arguments = node["arguments"]
    yield from (Use(name, (), (word,)) for name in node["qualified_name"]["path"][:-1][:1])
    yield from find_uses(arguments, (word,))
    yield from find_uses(node["partitions"], ())
    yield from find_uses(node["orders"], ("-",) if subtracts or word == "fill" else (ORDER,))
    sort_arguments = arguments[1:] if word in _BY_ORDER else []
    yield from find_uses([node["arg_orders"], sort_arguments], (ORDER,))
    yield from find_uses([node["filter_expr"], node["start_expr"], node["end_expr"]], ("frame",))


def substitute_parameter(node: Tree, source: Sql) -> Tree | None:
    """Return the value of a `$name` parameter as a constant, or None for any other node."""
    if node["class"] != "PARAMETER":
        return None
    name = node["identifier"]
    if name not in source.values:
        raise BadQuery(f"{source.text!r} needs a value for ${name}: pass sql(text, {name}=...)")
    value = source.values[name]
    if getattr(value, "nanosecond", 0):  # DuckDB would truncate a pandas timestamp.
        return parse_tree(f"'{value.isoformat()}'::TIMESTAMP{'TZ' if value.tzinfo else ''}_NS")
    value = sorted(value, key=repr) if isinstance(value, set | frozenset) else value
    try:
        return parse_tree(str(duckdb.ConstantExpression(value)))
    except duckdb.Error, BadQuery, TypeError:
        raise BadQuery(
            f"cannot convert the parameter {name}={value!r:.100} to a SQL value"
        ) from None


def extract_aggregates(results: Iterable[Expression]) -> tuple[dict[str, Tree], tuple[str, ...]]:
    """Return the distinct aggregate calls by their SQL, and the `results` of a `Division`."""
    calls: dict[str, Tree] = {}
    numbers: dict[str, int] = {}

    def reference(node: Tree) -> Tree | None:
        if node.get("function_name", "").lower() not in function_names("aggregate"):
            return None
        text = tree_to_sql(node)
        calls[text] = node
        return parse_tree(quoted(f"peerdisco: aggregate {numbers.setdefault(text, len(numbers))}"))

    texts = tuple(
        tree_to_sql(replace_nodes(parse_tree(result.text), reference)) for result in results
    )
    return calls, texts


@lru_cache(CACHED_MAX)
def split_aggregates(results: tuple[Expression, ...]) -> Division | None:
    """Extract the aggregate calls for partial aggregation, or return None if any is unsuitable."""
    calls, texts = extract_aggregates(results)
    partial_calls = []
    is_plain = True
    for text, node in calls.items():
        function = node["function_name"].lower().replace("mean", "avg")
        arguments = [argument["expression"] for argument in node["arguments"]]
        has_options = node["distinct"] or node["schema"] or node["export_state"]
        if function not in DIVISIBLE or has_options or node["order_bys"]["orders"] or arguments[1:]:
            return None
        partial_calls.append((function, text[text.index("(") :]))
        is_plain &= function != "avg" and not node["filter"] and all(map(names_a_column, arguments))
    if any(function in VARIANCES for function, _ in partial_calls):
        return VarianceDivision(tuple(partial_calls), texts, is_plain=False)
    return Division(tuple(partial_calls), texts, is_plain) if partial_calls else None


def names_a_column(node: Tree) -> bool:
    """Return True if the syntax tree is just a column name."""
    return len(node.get("column_names", ())) == 1


def _parse_statement(text: str, shown: str) -> Tree:
    tree = parse_document(text)
    if tree["error"] or len(tree["statements"]) != 1 or "\0" in text:
        raise BadQuery(
            f"{shown!r} is not a SQL expression: {tree.get('error_message', 'it has more')}. "
            "Strings need 'single quotes', and names that are keywords or contain spaces need "
            '"double quotes"'
        )
    return tree


def parse_document(text: str) -> Tree:
    """Return the result of `json_serialize_sql`, in which long lists are folded."""
    tree = load_tree(_convert("json_serialize_sql", fold_lists(text)))
    # An error must describe the text as it was written.
    return load_tree(_convert("json_serialize_sql", text)) if tree["error"] else tree


def _convert(function: str, text: str) -> str:
    """Call one of DuckDB's functions that convert between SQL and syntax trees."""
    return _CONVERSIONS.get_or_read(
        (function, text),
        lambda: str(planning_engine().rows(f"SELECT {function}(?)", text)[0][0]),
        lambda result: len(text) + len(result),
    )


@cache
def _frame() -> Tree:
    return _parse_statement("SELECT 1", "")


def parse_tree(text: str) -> Tree:
    """Parse a single SQL expression into a syntax tree, raising BadQuery if it is invalid."""
    if name := _QUOTED_NAME.fullmatch(text):  # Wide steps have many of these.
        return {"class": "COLUMN_REF", "type": "COLUMN_REF", "alias": "", "column_names": [name[1]]}
    node = _parse_statement(f"SELECT {text}", text)["statements"][0]["node"]
    frame = _frame()["statements"][0]["node"]
    selected = node.get("select_list", [])
    if node != frame | {"select_list": selected} or len(selected) != 1 or selected[0]["alias"]:
        raise BadQuery(
            f"{text!r} is not one expression: pass each result as a keyword argument, as in "
            "total='a + b', and put names with spaces in \"double quotes\""
        )
    return dict(selected[0])


def tree_to_sql(tree: Tree) -> str:
    """Convert an expression's syntax tree back to SQL."""
    statement = _frame()["statements"][0]
    statement = statement | {"node": statement["node"] | {"select_list": [tree | {"alias": ""}]}}
    return document_to_sql(_frame() | {"statements": [statement]}).removeprefix("SELECT ")


def document_to_sql(document: Tree) -> str:
    """Convert a whole syntax tree, as `json_serialize_sql` returns it, back to SQL."""
    serialized = json.dumps(document)
    if not is_deeper(serialized, PRINTED_LEVELS_MAX):
        return _deserialized(serialized)
    # DuckDB parses deeper trees than it prints, so the deep parts are printed separately.
    prefix = f"peerdisco: part {hashlib.sha256(serialized.encode()).hexdigest()}"
    parts: dict[str, Tree] = {}

    def set_aside(node: Tree) -> Tree:
        name = f"{prefix} {len(parts)}"
        parts[quoted(name)] = node
        return parse_tree(quoted(name)) | {"alias": node["alias"]}

    text = _deserialized(json.dumps(cut_tree(document, set_aside)))
    return re.sub(f'"{prefix} [0-9]+"', lambda name: tree_to_sql(parts[name[0]]), text)


def _deserialized(document: str) -> str:
    return unfold_lists(_convert("json_deserialize_sql", document))


def walk_tree(part: Any, *, with_clauses: bool = False) -> Iterator[Tree]:
    """Yield every expression node of a syntax tree, parents before children.

    `with_clauses` also yields all other dictionaries, such as tables and modifiers.
    """
    pending = [part]
    while pending:
        part = pending.pop()
        if isinstance(part, dict):
            if with_clauses or "class" in part:
                yield part
            pending += reversed(part.values())
        elif isinstance(part, list):
            pending += reversed(part)


def replace_nodes[T](part: T, replacement: Callable[[Tree], Tree | None]) -> T:
    """Copy a syntax tree, substituting each node for which `replacement` returns a new node."""
    if isinstance(part, list):
        return cast("T", [replace_nodes(child, replacement) for child in part])
    if not isinstance(part, dict):
        return part
    if "class" in part and (other := replacement(part)) is not None:
        return cast("T", other | {"alias": part["alias"]})
    return cast("T", {key: replace_nodes(child, replacement) for key, child in part.items()})


@cache
def function_names(kind: str) -> frozenset[str]:
    """Return the names of DuckDB's functions of one kind.

    The kinds are "macro", "aggregate", "unnest" and "volatile". The last three include the macros
    that call such a function.
    """
    functions = _list_special_functions()
    calls = [(name, re.findall(r'(\w+)"?\(', body)) for name, body, _, _ in functions if body]
    if kind == "macro":
        return frozenset(name for name, _ in calls)
    names = {
        "unnest": {"unnest", "unlist"},
        "aggregate": {name for name, _, is_aggregate, _ in functions if is_aggregate},
        "volatile": {name for name, _, _, is_volatile in functions if is_volatile},
    }[kind]
    while more := {name for name, called in calls if names.intersection(called)} - names:
        names |= more
    return frozenset(names)


@cache
def _list_special_functions() -> list[tuple[Any, ...]]:
    """List DuckDB's macros, aggregates and volatile functions. This takes about 50 ms."""
    return planning_engine().rows(
        "SELECT DISTINCT function_name, if(function_type = 'macro', macro_definition, NULL), "
        "function_type = 'aggregate' AS is_aggregate, stability = 'VOLATILE' AS is_volatile "
        "FROM duckdb_functions() WHERE function_type = 'macro' OR is_aggregate OR is_volatile"
    )
