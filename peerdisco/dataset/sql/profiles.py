"""Converts DuckDB's profile of a statement to the operators that the job's page shows.

The texts contain no constants of the query, because the values of parameters may be secret.
"""

import json
import re
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from msgspec.structs import replace

from peerdisco.spec.reports.statement_reports import OPERATORS_MAX, OperatorReport, Operators
from peerdisco.spec.reports.timing import MICROSECONDS

_PASSING = ("PROJECTION", "RESULT_COLLECTOR")
"""These operators only compute columns, so their time counts for the operator that they read."""
_NAMES = {"ORDER_BY": "sort", "TOP_N": "first rows"}
_COLUMN = re.compile(r"[A-Za-z_]\w*")
_SCAN_FILTERS = {
    "Filters": "filter",
    "File Filters": "filter by partition",
    "Dynamic Filters": "early filter of a later join or sort",
}
_STRING = re.compile(r"'[^']*'")
_WORD = re.compile(r"\w+")
TEXT_CHARACTERS_MAX = 200

type Operator = dict[str, Any]


class Scanned(NamedTuple):
    """A source of a statement, with the number of rows in the files that the task has opened."""

    name: str
    rows: int
    columns: Sequence[str]


def list_operators(profile: str, sources: Mapping[str, Scanned]) -> Operators:
    """Return the operators of a JSON profile, with inputs before their consumers.

    `sources` has each source by the name of one of its files or of its `WITH` query. The result is
    empty if the profile is too large to show.
    """
    tree = _Tree(sources)
    try:
        for root in json.loads(profile or "{}").get("operator", [])[:1]:
            tree.add(root)
    except RecursionError:
        return ()
    return tuple(tree.operators) if len(tree.operators) <= OPERATORS_MAX else ()


class _Tree:
    def __init__(self, sources: Mapping[str, Scanned]) -> None:
        self.operators: list[OperatorReport] = []
        self._sources = sources
        self._shared: dict[str, int] = {}
        """The operator that computes each materialized `WITH` query, by DuckDB's index."""

    def add(self, operator: Operator, source: Scanned | None = None) -> int:
        """Add an operator after its inputs, and return the index of the operator with its rows."""
        kind = operator.get("type", "")
        details = operator.get("extra_info", {})
        children = operator.get("children", [])
        names = re.findall(r"[\w-]+", f"{details.get('Filename(s)')} {details.get('CTE Name')}")
        source = next(filter(None, map(self._sources.get, names)), source)
        if kind == "CTE":
            self._shared[details.get("Table Index")] = self.add(children[0], source)
            return self.add(children[-1])
        inputs = [self.add(child, source) for child in children]
        if kind == "CTE_SCAN" and details.get("CTE Index") in self._shared:
            return self._shared[details["CTE Index"]]
        time_us = int(operator.get("timing", 0) * MICROSECONDS)
        if kind in _PASSING and len(inputs) == 1:
            read = self.operators[inputs[0]]
            self.operators[inputs[0]] = replace(read, time_us=read.time_us + time_us)
            return inputs[0]
        rows = operator.get("intermediate_rows", 0)
        if kind == "UNION":  # Its inputs pass their rows on directly, so DuckDB counts none.
            rows = sum(self.operators[index].rows for index in inputs)
        if not (source and kind == "TABLE_SCAN"):
            return self._append(_describe(kind, details), inputs, rows, time_us)
        if rows >= source.rows:
            return self._append(f"read {source.name}", inputs, rows, time_us)
        # DuckDB counts the rows of a scan after the filters that it has moved into the scan.
        scan = self._append(f"read {source.name}", inputs, source.rows, time_us)
        filters = _describe_scan_filters(details, source)
        return self._append(filters or "skip the rows that are not needed", [scan], rows, 0)

    def _append(self, text: str, inputs: Sequence[int], rows: int, time_us: int) -> int:
        text = text[:TEXT_CHARACTERS_MAX].encode(errors="backslashreplace").decode()
        self.operators.append(OperatorReport(text, tuple(inputs), rows, max(1, time_us)))
        return len(self.operators) - 1


def _describe_scan_filters(details: Mapping[str, Any], source: Scanned) -> str:
    parts = []
    for key, text in _SCAN_FILTERS.items():
        if conditions := details.get(key):
            conditions = conditions if isinstance(conditions, str) else " ".join(conditions)
            words = set(_WORD.findall(_STRING.sub("", conditions)))
            used = (name for name in source.columns if words.issuperset(_WORD.findall(name)))
            columns = ", ".join(used)
            parts.append(f"{text} on {columns}" if columns else text)
    return "; ".join(parts)


def _describe(kind: str, details: Mapping[str, Any]) -> str:
    words = [details.get("Join Type", ""), _NAMES.get(kind, kind)]
    text = " ".join(filter(None, words)).lower().replace("_", " ")
    conditions = details.get("Conditions", [])
    conditions = [conditions] if isinstance(conditions, str) else conditions
    # A string constant could itself contain an equals sign between two words.
    equalities = (condition for condition in conditions if "'" not in condition)
    operands = (operand for condition in equalities for operand in condition.split(" = "))
    keys = ", ".join(dict.fromkeys(filter(_COLUMN.fullmatch, operands)))
    return f"{text} on {keys}" if keys else text
