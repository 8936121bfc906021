"""Replaces the search of a long list of constants with a lookup in a hash table.

DuckDB compares each row with each item, unless it turns the list into a join, which loses the order
of the rows. It also copies a constant list for each vector, so the table is a Python dictionary:

    before: (id IN (3, 17, ...))
    after:  (id >= 3 AND id <= 980 AND peerdisco_look_up(1, create_sort_key(id)))

DuckDB chooses the type of the comparison, and converts both sides to keys. If it cannot convert an
item, the list stays, and so does its error. The process that runs a statement rewrites it, so plans
and job packs contain only the list.
"""

import json
import re
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from itertools import count, repeat
from typing import Any, NamedTuple
from weakref import WeakValueDictionary

import duckdb
import pyarrow as pa
from duckdb.func import ARROW, SPECIAL

from peerdisco.dataset.sql.bare_dates import QUOTED_OR_COMMENT
from peerdisco.dataset.sql.long_lists import (
    CACHED_LISTS_MAX,
    Form,
    parse_list,
    replace_long_lists,
)
from peerdisco_common.bounded import BoundedDict

_KINDS = (
    r"U?(TINY|SMALL|BIG|HUGE)INT|U?INTEGER|FLOAT|DOUBLE|DECIMAL\(\d+, ?\d+\)",
    r"DATE|TIMESTAMP(TZ)?(_S|_MS|_NS| WITH TIME ZONE)?",
    *("TIME", "VARCHAR", "BLOB", "UUID"),
)
"""The types whose values are known to be equal exactly if their sort keys are equal.

An operand may be converted to another type of its kind, and a string to any of these types.
"""
_ITEMS = r"\0(?P<list>\d+)\0"
"""The placeholder for the items of a long list. A statement contains no other NUL characters."""
_IN = re.compile(rf"\((?P<operand>.+) IN \({_ITEMS}\)\)", re.DOTALL)
_CONTAINS = re.compile(
    rf"(?:(?:list_|array_)?contains|list_has|array_has)\((?P<cast>CAST\()?"
    rf"(?:list_value\(|\(ARRAY\[){_ITEMS}\]?\)(?(cast) AS (?P<type>[\w (,)]+)\[\]\))"
    r", (?P<operand>.+)\)",
    re.DOTALL | re.IGNORECASE,
)
"""The searches of a list, as DuckDB prints them."""
_TOKENS = re.compile(rf"{QUOTED_OR_COMMENT.pattern}|\w*\(|\w+|.", re.DOTALL)
_COLUMN = re.compile(r'(\w+|"[^"]*")(\.(\w+|"[^"]*"))?')
_OPERAND = r"(?:x|CAST\(x AS ([\w (,)]+?)\))"
_BOUND_SEARCH = re.compile(rf"\({_OPERAND} IN \(.+|contains\(.+, {_OPERAND}\)", re.DOTALL)


class _Search(NamedTuple):
    """A search of a long list.

    Attributes:
        items: The text between the list's brackets.
        is_in: True for `IN (...)`, and False for a function of a list value.
        cast: The type to which the list value's items are cast explicitly, or "".
    """

    items: str
    is_in: bool
    cast: str

    def render(self, operand: str, items: str) -> str:
        """Return the SQL of the search, for the given items."""
        if self.is_in:
            return f"({operand} IN ({items}))"
        return f"contains([{items}]{self.cast and f'::{self.cast}[]'}, {operand})"


@dataclass(frozen=True)
class _Table:
    """The result of a search for each key, and the SQL of the least and the greatest item."""

    number: int
    sql_type: str
    results: dict[bytes, bool | None]
    otherwise: bool | None
    bounds: Sequence[str]

    def render(self, operand: str) -> str:
        """Return the SQL of the lookup. The bounds let a scan skip row groups."""
        value = f"CAST({operand} AS {self.sql_type})"
        lookup = f"peerdisco_look_up({self.number}, {_key(value)})"
        if self.otherwise is None or not self.bounds or not _COLUMN.fullmatch(operand):
            return lookup
        return f"({value} >= {self.bounds[0]} AND {value} <= {self.bounds[1]} AND {lookup})"


class ListLookups:
    """The hash tables of one database, and the SQL functions that read them."""

    def __init__(self, database: duckdb.DuckDBPyConnection) -> None:
        self._database = database
        self._lock = threading.Lock()
        self._has_functions = False
        self._numbers = count()
        self._operand_types: dict[int, set[str]] = {}
        self._tables: WeakValueDictionary[int, _Table] = WeakValueDictionary()
        self._recent: BoundedDict[tuple[_Search, str], _Table] = BoundedDict(CACHED_LISTS_MAX)

    @contextmanager
    def using(self, text: str, cursor: duckdb.DuckDBPyConnection) -> Iterator[str]:
        """Yield a statement with lookups, which exist until the `with` block ends.

        `cursor` must know the tables that the statement reads.
        """
        tables: list[_Table] = []
        numbers = count()

        def look_up(search: _Search, operand: str) -> str:
            types = self._operand_types.get(next(numbers), ())
            table = self._find_table(search, *types) if len(types) == 1 else None
            if table is None:
                return search.render(operand, search.items)
            tables.append(table)
            return table.render(operand)

        lists: list[str] = []
        outline = replace_long_lists(text, lambda items: _set_aside(items, lists))
        if lists:
            with self._lock:
                self._find_operand_types(outline, lists, cursor)
                text = _replace_searches(outline, lists, look_up) if self._operand_types else text
        yield text

    def _find_operand_types(
        self, outline: str, lists: Sequence[str], cursor: duckdb.DuckDBPyConnection
    ) -> None:
        """Bind a statement in which each search reports the type of its operand.

        An operand may be any expression, even within a lambda. DuckDB evaluates the name of a
        struct's field while it binds, so nothing has to run.
        """
        numbers = count()

        def probe(_search: _Search, operand: str) -> str:
            name = f"peerdisco_note_type({next(numbers)}, typeof({operand}))"
            return f"struct_extract({{'found': true}}, {name})"

        self._create_functions()
        self._operand_types = {}
        examples = [parse_list(items).examples for items in lists]
        try:
            cursor.sql(_replace_searches(outline, examples, probe))
        except duckdb.Error:
            self._operand_types = {}

    def _create_functions(self) -> None:
        def note_type(number: int, sql_type: str) -> str:
            self._operand_types.setdefault(number, set()).add(sql_type)
            return "found"

        def look_up(numbers: pa.ChunkedArray, keys: pa.ChunkedArray) -> pa.Array:
            table = self._tables[numbers[0].as_py()]
            results = map(table.results.get, keys.to_pylist(), repeat(table.otherwise))
            return pa.array(list(results), pa.bool_())

        if not self._has_functions:
            create: Any = self._database.create_function
            create("peerdisco_note_type", note_type, ["BIGINT", "VARCHAR"], "VARCHAR")
            options = {"type": ARROW, "null_handling": SPECIAL}
            create("peerdisco_look_up", look_up, ["BIGINT", "BLOB"], "BOOLEAN", **options)
            self._has_functions = True

    def _find_table(self, search: _Search, operand_type: str) -> _Table | None:
        table = self._recent.get((search, operand_type))
        if table is None:
            with suppress(duckdb.Error), self._database.cursor() as cursor:
                table = _build_table(cursor, search, operand_type, next(self._numbers))
        if table is not None:
            self._recent.put((search, operand_type), table)
            self._tables[table.number] = table
        return table


def _set_aside(items: str, lists: list[str]) -> str:
    lists.append(items)
    return f"\0{len(lists) - 1}\0"


def _replace_searches(
    outline: str, lists: Sequence[str], replacement: Callable[[_Search, str], str]
) -> str:
    """Replace each search in a statement with placeholders, and restore the other lists."""
    levels: list[list[str]] = [[]]
    for token in _TOKENS.finditer(outline):
        if token[0].endswith("("):
            levels.append([])
        levels[-1].append(token[0])
        if token[0] == ")":
            call = "".join(levels.pop())
            if match := _IN.fullmatch(call) or _CONTAINS.fullmatch(call):
                cast = match.groupdict().get("type") or ""
                search = _Search(lists[int(match["list"])], match.re is _IN, cast)
                call = replacement(search, match["operand"])
            levels[-1].append(call)
    return re.sub(_ITEMS, lambda match: lists[int(match["list"])], "".join(levels[0]))


def _build_table(
    cursor: duckdb.DuckDBPyConnection, search: _Search, operand_type: str, number: int
) -> _Table | None:
    """Return the table of a search, or None if its type has no keys. Raises duckdb.Error."""
    literals, examples, _ = parse_list(search.items)
    sql_type = _find_compared_type(cursor, search.render("x", examples), operand_type)
    kinds = (kind for kind in _KINDS if re.fullmatch(kind, sql_type))
    if not any(re.fullmatch(f"{kind}|VARCHAR", operand_type) for kind in kinds):
        return None
    casts = [search.cast, sql_type] if search.cast else [sql_type]
    if not search.is_in:  # The items of a list value first receive a common type.
        casts[:0] = cursor.execute(f"SELECT typeof([{examples}][1])").fetchall()[0]
    selects, parameters = [f"SELECT NULL::{sql_type} AS value"], []
    for form, texts in literals.items():
        if texts[0]:
            value = "::".join([f"({_convert(form, texts)})", *casts])
            selects.append(f"SELECT {value} FROM unnest(string_split(?, chr(0))) AS items(item)")  # noqa: S608
            values = texts if form.digits else (text[1:-1].replace("''", "'") for text in texts)
            parameters.append("\0".join(values))
    columns = (
        f"list({_key('value')}), {_key(f'NULL::{sql_type}')}, min(value)::TEXT, max(value)::TEXT"
    )
    statement = f"SELECT {columns} FROM ({' UNION ALL '.join(selects)})"  # noqa: S608
    ((keys, null_key, *extremes),) = cursor.execute(statement, parameters).fetchall()
    has_null = keys.count(null_key) > 1 or len(parameters) < len(literals)
    return _Table(
        number,
        sql_type,
        dict.fromkeys(keys, True) | {null_key: None},
        None if has_null and search.is_in else False,
        [f"{duckdb.ConstantExpression(text)}::{sql_type}" for text in extremes if text is not None],
    )


def _find_compared_type(cursor: duckdb.DuckDBPyConnection, search: str, operand_type: str) -> str:
    """Return the type to which DuckDB converts the operand `x` of a search, or ""."""
    cursor.execute("SET explain_output = 'all'")
    statement = f"EXPLAIN (FORMAT JSON) SELECT {search} FROM (SELECT NULL::{operand_type} AS x)"  # noqa: S608
    (projection,) = json.loads(dict(cursor.execute(statement).fetchall())["logical_plan"])
    bound = _BOUND_SEARCH.fullmatch(projection["extra_info"]["Expressions"])
    return bound[1] or bound[2] or operand_type if bound else ""


def _convert(form: Form, literals: Sequence[str]) -> str:
    """Return the SQL that computes an item from the column `item`, which has its literal's text."""
    if form.before.endswith(" "):  # as in `DATE '2026-03-05'`
        return f"item::{form.before}"
    number = f"cast_to_type(item, coalesce({min(literals)}, {max(literals)}))"
    return f"{form.before}{number if form.digits else 'item'}{form.after}"


def _key(value: str) -> str:
    """Return the SQL of a value's key. Without the empty string, a short key would be a number."""
    return f"create_sort_key({value}, 'ASC NULLS LAST', '', 'ASC NULLS LAST')"
