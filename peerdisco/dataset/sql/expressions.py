"""SQL expressions: what they refer to, and whether a task that sees some rows can evaluate them.

DuckDB parses and prints them; this module only looks at its syntax trees, on the client.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from functools import cache, lru_cache
from typing import Any, NamedTuple

import duckdb

from peerdisco.dataset.sql.bare_dates import check_dates_are_quoted
from peerdisco.dataset.sql.engine import planning_engine, quoted
from peerdisco.errors import BadQuery

Tree = dict[str, Any]

ORDER, JOIN = "order by", "join on"
"""Stand in `Use.within` for an order, and for the keys of a join."""

REMEMBERED_MAX = 128
"""How many syntax trees and divisions are remembered, from a method's call until the planning."""

_REFUSED = {
    "WINDOW": "a window belongs in with_columns, select or filter, and not in agg, a key, an order "
    "or another window",
    "SUBQUERY": "a subquery would see only the rows of one task: use a window, or a join",
    "STAR": "name each column; with_columns keeps all the others",
    "POSITIONAL_REFERENCE": "call the column by its name",
    "COLLATE": "tasks compare texts by their bytes: use lower() or strip_accents()",
}
_CLOCKS = re.compile(r"(get_)?current_(local)?(date|time|timestamp)|localtime(stamp)?")
_CLOCK_FUNCTIONS = (
    *("now", "today", "transaction_timestamp", "ago"),
    *("pg_postmaster_start_time", "pg_conf_load_time"),
)
_RANDOM = ("random", "uuid", "uuidv4", "uuidv7", "gen_random_uuid")
_BY_ORDER = ("arg_min", "arg_max", "min_by", "max_by")
_DIVISIBLE = ("count_star", "count", "sum", "min", "max", "avg", "mean")


@dataclass(frozen=True)
class Sql:
    """SQL with values, as `sql` returns it."""

    text: str
    values: Mapping[str, Any]


def sql(text: str, /, **values: Any) -> Sql:
    """SQL in which each `$name` stands for a value, as in `sql("city = $c", c="O'Fallon")`.

    A dataset takes it wherever it takes SQL. A value is never read as SQL, whatever it contains.
    """
    return Sql(text, values)


class Use(NamedTuple):
    """One place where an expression names a column.

    Attributes:
        keys: What it takes from the column, as in `home.city`; None for any item.
        within: The functions and operators around it, the innermost first, in lower case.
    """

    column: str
    keys: tuple[str | None, ...] = ()
    within: tuple[str, ...] = ()


@dataclass(frozen=True)
class Expression:
    """A checked expression.

    Attributes:
        text: The expression with its values, ready to be a part of a statement.
        shown: As the user wrote it, without the values, which may be secret.
        columns: The names that may refer to columns.
        is_column: Whether it is only the name of a column.
        unnests: Whether it may make several rows of one.
        order: For a term of an order, its direction and the place of nulls.
        is_random: Whether it gives another value each time.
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
    """Aggregates that tasks compute in part, before the shuffle.

    Attributes:
        calls: The function of each distinct aggregate, and the text that follows its name.
        results: The expressions, in which `peerdisco: aggregate N` stands for a call.
        is_plain: Whether they only count, add and compare columns. Then parts with different
            types give what the whole gives.
    """

    calls: tuple[tuple[str, str], ...]
    results: tuple[str, ...]
    is_plain: bool


def column(name: str) -> Expression:
    """The expression for a column. Raises BadQuery and TypeError."""
    if not isinstance(name, str):
        raise TypeError(f"expected the name of a column; got {name!r:.100}")
    return Expression(quoted(name), name, (name,), is_column=True, uses=(Use(name),))


def expression(given: str | Sql, *, aggregates: bool = False) -> Expression:
    """Parse and check an expression. Raises BadQuery and TypeError."""
    given = as_sql(given)
    return checked(parsed(given.text), given, aggregates=aggregates)


def order_terms(given: str | Sql) -> list[Expression]:
    """Parse what may follow `ORDER BY`. Raises BadQuery and TypeError."""
    given = as_sql(given)
    node = _statement(f"SELECT 1 ORDER BY {given.text}", given.text)["statements"][0]["node"]
    if len(node["modifiers"]) > 1:
        raise BadQuery(f"{given.text!r} is more than an order: limit(n) gives the first rows")
    terms = []
    for one in node["modifiers"][0]["orders"]:
        if one["expression"]["class"] in ("CONSTANT", "PARAMETER"):
            raise BadQuery(f"{given.text!r} orders by a constant: name a column, as in 'n desc'")
        terms.append(checked(one["expression"], given, order=direction(one)))
    return terms


def direction(term: Tree) -> str:
    """The `Expression.order` for a term of a syntax tree."""
    nulls = "FIRST" if term["null_order"] == "NULLS FIRST" else "LAST"
    return f"{'DESC' if term['type'] == 'DESCENDING' else 'ASC'} NULLS {nulls}"


def as_sql(given: object) -> Sql:
    """A text as SQL without values. Raises TypeError for anything else, and BadQuery."""
    if not isinstance(given, str | Sql):
        raise TypeError(f"expected SQL, as a string or sql(...); got {given!r:.100}")
    found = Sql(given, {}) if isinstance(given, str) else given
    check_dates_are_quoted(found.text)
    return found


def checked(
    tree: Tree, given: Sql, *, aggregates: bool = False, order: str = "", is_window: bool = False
) -> Expression:
    """The expression for the syntax tree of some SQL, or of a part of it. Raises BadQuery."""
    columns: dict[str, None] = {}
    unnests, is_random = False, _is_random(tree)
    for node in nodes_of(tree):
        function = node.get("function_name", "").lower()
        path = node.get("column_names") or node.get("qualified_name", {}).get("path", [])[:-1]
        columns |= dict.fromkeys(path[:1])  # `name.lower()` refers to a column, too
        unnests |= function in _functions("unnest")
        is_own_window = is_window and node is tree
        problem = None if is_own_window else _REFUSED.get(node["class"])
        word = function or "".join(path).lower()
        is_until_today = function == "age" and len(node["arguments"]) + len(path[:1]) == 1
        if (
            is_until_today
            or function in _CLOCK_FUNCTIONS
            or (_CLOCKS.fullmatch(word) and quoted(word) not in given.text.lower())
        ):
            problem = "each task would read its own clock: pass the time, as in sql('$t', t=now)"
        is_macro = function in _functions("aggregate") and function in _functions("macro")
        if is_macro and node["arguments"][1:] and _is_random(node):
            problem = f"{function} would draw twice for a row: draw before, with with_columns"
        if not (problem or aggregates or is_own_window) and function in _functions("aggregate"):
            problem = (
                "an aggregate belongs in group_by(...).agg(...), which needs no keys, or in a "
                "window, as in sum(x) over ()"
            )
        if problem:
            raise BadQuery(f"cannot use {given.text!r}: {problem}")
    whole = replaced(tree, lambda node: _value(node, given))
    text = printed(replaced(whole, _drawing_once) if is_random else whole)
    shown = " ".join(given.text.split())
    uses = tuple(uses_in(tree, (ORDER,) if order else ()))
    return Expression(
        text, shown, tuple(columns), names_a_column(tree), unnests, order, uses, is_random
    )


def _is_random(tree: Tree) -> bool:
    return any(node.get("function_name", "").lower() in _RANDOM for node in nodes_of(tree))


def _drawing_once(node: Tree) -> Tree | None:
    """Give a random operand a name, where DuckDB would copy it: `case x when …`, and macros."""
    function = node.get("function_name", "").lower()
    operands = [one["when_expr"].get("left") for one in node.get("case_checks", ())]
    operands = operands[:1] if operands[1:] and operands[0] == operands[1] else []
    if function in _functions("macro") - _functions("aggregate") - _functions("unnest"):
        operands = [one["expression"] for one in node["arguments"]]
    operand = next((one for one in operands if _is_random(one) and one["class"] != "LAMBDA"), None)
    if operand is None:
        return None
    name = quoted(f"peerdisco: drawn {operand['query_location']}")
    body = replaced(node, lambda one: parsed(name) if one == operand else None)
    own, rest = (printed(replaced(one, _drawing_once)) for one in (operand, body))
    return parsed(f"list_transform([{own}], lambda {name}: {rest})[1]")


def uses_in(part: Any, within: tuple[str, ...]) -> Iterator[Use]:
    """The places where an expression names a column."""
    if isinstance(part, list):
        for child in part:
            yield from uses_in(child, within)
    elif isinstance(part, dict) and "class" in part:
        yield from _uses_in_node(part, within)
    elif isinstance(part, dict):
        yield from uses_in(list(part.values()), (ORDER, *within) if "orders" in part else within)


def _uses_in_node(node: Tree, within: tuple[str, ...]) -> Iterator[Use]:
    word = str(node.get("function_name", node["type"])).lower()
    keys: list[str | None] = []
    inner = node
    while inner["type"] in ("STRUCT_EXTRACT", "ARRAY_EXTRACT"):
        inner, key = inner["children"]
        literal = key.get("literal", {})
        keys.insert(0, literal["text"] if literal.get("kind") == "STRING" else None)
        yield from uses_in(key, ("index", *within))
    if path := inner.get("column_names"):
        yield Use(path[0], (*path[1:], *keys), within)
    elif keys:
        yield from uses_in(inner, (word, *within))
    elif node["class"] == "WINDOW":
        yield from _uses_in_window(node, word)
    elif node.get("syntax_type") == "SINGLE_ARROW":
        yield from uses_in([node["lhs"], node["expr"]], ("->", *within))
    elif word == "lambda":
        parameters = {use.column.lower() for use in uses_in(node["lhs"], ())}
        yield from (u for u in uses_in(node["expr"], within) if u.column.lower() not in parameters)
    else:
        if path := node.get("qualified_name", {}).get("path", [])[:-1]:  # as in `name.lower()`
            yield Use(path[0], tuple(path[1:]), (word, *within))
        if word in _BY_ORDER:
            yield from uses_in(node["arguments"][1:], (ORDER, *within))
        yield from uses_in(list(node.values()), (word, *within))


def _uses_in_window(node: Tree, word: str) -> Iterator[Use]:
    subtracts = any(re.fullmatch(r"EXPR_\w+_RANGE", node[bound]) for bound in ("start", "end"))
    arguments = node["arguments"]
    yield from (Use(name, (), (word,)) for name in node["qualified_name"]["path"][:-1][:1])
    yield from uses_in(arguments, (word,))
    yield from uses_in(node["partitions"], ())
    yield from uses_in(node["orders"], ("-",) if subtracts or word == "fill" else (ORDER,))
    yield from uses_in([node["arg_orders"], arguments[1:] * (word in _BY_ORDER)], (ORDER,))
    yield from uses_in([node["filter_expr"], node["start_expr"], node["end_expr"]], ("frame",))


def _value(node: Tree, given: Sql) -> Tree | None:
    if node["class"] != "PARAMETER":
        return None
    if (name := node["identifier"]) not in given.values:
        raise BadQuery(f"{given.text!r} needs a value for ${name}: pass sql(text, {name}=...)")
    value = given.values[name]
    if getattr(value, "nanosecond", 0):  # of pandas, which DuckDB would cut off
        return parsed(f"'{value.isoformat()}'::TIMESTAMP{'TZ' * bool(value.tzinfo)}_NS")
    value = sorted(value, key=repr) if isinstance(value, set | frozenset) else value
    try:
        return parsed(str(duckdb.ConstantExpression(value)))
    except (duckdb.Error, BadQuery):
        raise BadQuery(f"SQL has no value for {name}={value!r:.100}") from None


@lru_cache(REMEMBERED_MAX)
def divided(results: tuple[Expression, ...]) -> Division | None:
    """Take the aggregates out of expressions; None unless all can be computed in parts."""
    calls: dict[str, Tree] = {}

    def reference(node: Tree) -> Tree | None:
        if node.get("function_name", "").lower() not in _functions("aggregate"):
            return None
        calls[text := printed(node)] = node
        return parsed(quoted(f"peerdisco: aggregate {list(calls).index(text)}"))

    texts = tuple(printed(replaced(parsed(one.text), reference)) for one in results)
    found, is_plain = [], True
    for text, node in calls.items():
        function = node["function_name"].lower().replace("mean", "avg")
        arguments = [one["expression"] for one in node["arguments"]]
        has_options = node["distinct"] or node["schema"] or node["export_state"]
        if (
            function not in _DIVISIBLE
            or has_options
            or node["order_bys"]["orders"]
            or arguments[1:]
        ):
            return None
        found.append((function, text[text.index("(") :]))
        is_plain &= function != "avg" and not node["filter"] and all(map(names_a_column, arguments))
    return Division(tuple(found), texts, is_plain) if found else None


def names_a_column(node: Tree) -> bool:
    """Whether an expression is only the name of a column."""
    return len(node.get("column_names", ())) == 1


def _statement(text: str, shown: str) -> Tree:
    tree: Tree = json.loads(_serialized(text))
    if tree["error"] or len(tree["statements"]) != 1 or "\0" in text:
        raise BadQuery(
            f"{shown!r} is no expression of SQL: {tree.get('error_message', 'it has more')}. Texts "
            "need 'single quotes', and names that are keywords or have blanks \"double quotes\""
        )
    return tree


@lru_cache(REMEMBERED_MAX)
def _serialized(text: str) -> str:
    return str(planning_engine().rows("SELECT json_serialize_sql(?)", text)[0][0])


@cache
def _frame() -> Tree:
    return _statement("SELECT 1", "")


def parsed(text: str) -> Tree:
    """The syntax tree of one expression. Raises BadQuery."""
    node = _statement(f"SELECT {text}", text)["statements"][0]["node"]
    frame, selected = _frame()["statements"][0]["node"], node.get("select_list", [])
    if node != frame | {"select_list": selected} or len(selected) != 1 or selected[0]["alias"]:
        raise BadQuery(
            f"{text!r} is not one expression: name each result by a keyword, as in "
            "total='a + b', and put names with blanks in \"double quotes\""
        )
    return dict(selected[0])


def printed(tree: Tree) -> str:
    """The SQL of a syntax tree."""
    statement = _frame()["statements"][0]
    statement = statement | {"node": statement["node"] | {"select_list": [tree | {"alias": ""}]}}
    whole = json.dumps(_frame() | {"statements": [statement]})
    text: str = planning_engine().rows("SELECT json_deserialize_sql(?)", whole)[0][0]
    return text.removeprefix("SELECT ")


def nodes_of(part: Any) -> Iterator[Tree]:
    """An expression and all those within it."""
    if isinstance(part, dict) and "class" in part:
        yield part
    if isinstance(part, dict | list):
        for child in part.values() if isinstance(part, dict) else part:
            yield from nodes_of(child)


def replaced(part: Any, replacement: Callable[[Tree], Tree | None]) -> Any:
    """A copy of a syntax tree, with other nodes where `replacement` returns one."""
    if isinstance(part, list):
        return [replaced(child, replacement) for child in part]
    if not isinstance(part, dict):
        return part
    if "class" in part and (other := replacement(part)) is not None:
        return other | {"alias": part["alias"]}
    return {key: replaced(child, replacement) for key, child in part.items()}


@cache
def _functions(kind: str) -> frozenset[str]:
    """The names of what may `aggregate` or `unnest`, macros included; or of each `macro`."""
    rows = planning_engine().rows(
        "SELECT DISTINCT function_name, macro_definition FROM duckdb_functions() "
        "WHERE function_type IN ('aggregate', 'macro')"
    )
    calls = [(name, re.findall(r'(\w+)"?\(', body)) for name, body in rows if body]
    if kind == "macro":
        return frozenset(name for name, _ in calls)
    found = {"unnest", "unlist"} if kind == "unnest" else {name for name, body in rows if not body}
    while more := {name for name, called in calls if found.intersection(called)} - found:
        found |= more
    return frozenset(found)
